"""The `firedrill` fixture. Each pytest process starts its own controller, unless `--firedrill-controller` names one."""

import contextlib
import re

import pytest

from .controller import Controller

_CLUSTERS = pytest.StashKey[contextlib.ExitStack]()
_FILE_OPTIONS = ("token_file", "tls_ca", "tls_cert", "tls_key")


def pytest_addoption(parser):
    group = parser.getgroup("firedrill")
    group.addoption("--firedrill-controller", metavar="URL", help="use this controller instead of starting one")
    for name in _FILE_OPTIONS:
        flag = name.replace("_", "-")
        group.addoption(f"--firedrill-{flag}", metavar="FILE", help=f"as `firedrill run --{flag}`")


@pytest.fixture(scope="session")
def firedrill_controller(pytestconfig):
    """The `firedrill.Controller`."""
    url = pytestconfig.getoption("firedrill_controller")
    files = {name: pytestconfig.getoption(f"firedrill_{name}") for name in _FILE_OPTIONS}
    with Controller(url, **files) if url else Controller.start() as controller:
        yield controller


class Clusters:
    """Starts clusters that belong to one test."""

    def __init__(self, controller, test, stack):
        self._controller, self._stack = controller, stack
        self._name = "-".join(re.findall("[a-z0-9]+", test.lower()))[:48].rstrip("-")

    def cluster(self, system, **options):
        """Like `Controller.cluster`. If the test passes without calling `finish`, the verdict can still fail it."""
        return self._stack.enter_context(self._controller.cluster(system, **{"name": self._name, **options}))


@pytest.fixture
def firedrill(request, firedrill_controller):
    """Starts clusters with `firedrill.cluster(...)`, and removes them after the test."""
    stack = request.node.stash[_CLUSTERS] = contextlib.ExitStack()
    yield Clusters(firedrill_controller, request.node.name, stack)
    # Clusters are left only if the test never ran, because another fixture failed.
    stack.__exit__(RuntimeError, RuntimeError("the test did not run"), None)


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_call(item):
    # Part of the call, so that a bad verdict is the test's failure and not an error in its teardown.
    with item.stash.get(_CLUSTERS, contextlib.nullcontext()):
        return (yield)
