"""The `firedrill` fixture. Each pytest process starts its own controller, unless `--firedrill-controller` names one."""

import contextlib
import re
from collections.abc import Iterator
from typing import Any

import pytest

from .cluster import Cluster
from .controller import Controller

_CLUSTERS = pytest.StashKey["Clusters"]()
_FILE_OPTIONS = ("token_file", "tls_ca", "tls_cert", "tls_key")


def pytest_addoption(parser):
    group = parser.getgroup("firedrill")
    group.addoption("--firedrill-controller", metavar="URL", help="use this controller instead of starting one")
    for name in _FILE_OPTIONS:
        flag = name.replace("_", "-")
        group.addoption(f"--firedrill-{flag}", metavar="FILE", help=f"as `firedrill run --{flag}`")


@pytest.fixture(scope="session")
def firedrill_controller(pytestconfig: pytest.Config) -> Iterator[Controller]:
    """The `firedrill.Controller`."""
    url = pytestconfig.getoption("firedrill_controller")
    files = {name: pytestconfig.getoption(f"firedrill_{name}") for name in _FILE_OPTIONS}
    with Controller(url, **files) if url else Controller.start() as controller:
        yield controller


class Clusters:
    """Starts clusters that belong to one test."""

    def __init__(self, controller, test):
        self._controller, self._stack, self._started = controller, contextlib.ExitStack(), []
        self._name = "-".join(re.findall("[a-z0-9]+", test.lower()))[:48].rstrip("-")
        self._passed = False

    def cluster(self, system: dict[str, Any], **options: Any) -> Cluster:
        """Like `Controller.cluster`. If the test passes without calling `finish`, the verdict can still fail it."""
        cluster = self._stack.enter_context(self._controller.cluster(system, **{"name": self._name, **options}))
        self._started.append(cluster)
        return cluster


@pytest.fixture
def firedrill(request: pytest.FixtureRequest, firedrill_controller: Controller) -> Iterator[Clusters]:
    """Starts clusters with `firedrill.cluster(...)`, and removes them after the test."""
    clusters = request.node.stash[_CLUSTERS] = Clusters(firedrill_controller, request.node.name)
    yield clusters
    # Finishes the clusters that are left, or aborts them if the test has not passed.
    error = None if clusters._passed else RuntimeError("the test did not pass")
    clusters._stack.__exit__(error and type(error), error, None)


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_call(item):
    result = yield
    # Looked up afterwards, because a test can request the fixture while it runs.
    if clusters := item.stash.get(_CLUSTERS, None):
        # Here a bad verdict is the test's failure. Single writes wait for the teardown, which may bring their read-back.
        for cluster in clusters._started:
            if cluster._has_load and not cluster._has_writes and not cluster._closed.is_set():
                cluster.finish()
        clusters._passed = True
    return result
