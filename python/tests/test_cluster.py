"""Tests against a real controller. FIREDRILL_PROGRAM and KV_STORE name the programs."""

import json
import math
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import Request, urlopen

import grpc
import pytest
from firedrill import Controller, ControllerError, Error, Failed, Inconclusive, NeverRecovered, Rejected, Time
from firedrill.load import perform
from firedrill.v1 import cluster_pb2, controller_pb2, results_pb2
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

LOOSE = {
    "steady_state": {"for": "1s", "require": ["request.success >= 99%", "request.p99 < 500ms"]},
    "settle": {"stable_for": "1s"},
    "validity": {"lag_p99": "250ms"},
}


def store(*options):
    command = [os.environ["KV_STORE"], "--listen", "{listen:client}", "--data", "{dir}/data", *options]
    return {"kind": "command", "nodes": 1, "command": command, "ready": {"http": "/healthz"}}


def processes_in(directory):
    listing = subprocess.run(["ps", "-ww", "-eo", "args"], capture_output=True, text=True, check=True).stdout
    return [line for line in listing.splitlines() if f"{directory}/" in line]


def test_roles_follow_a_migration(firedrill, chat):
    chat["system"] = {"kind": "messaging", "nodes": 4, "replicas": 3, "shards": 1}
    cluster = firedrill.cluster(**chat)
    cluster.wait_steady()

    def holders():
        nodes = cluster.nodes().items()
        return {name: it.role for name, node in nodes for it in node.replicas if it.group == "shard:0"}

    before = holders()
    assert list(before.values()).count(cluster_pb2.ROLE_LEADER) == 1
    [target] = cluster.nodes().keys() - before.keys()
    cluster.migrate({"migrate": {"shards": [0], "to": {"nodes": [*sorted(before)[:2], target]}}}).wait_recovered()
    assert target in holders()
    result = cluster.finish()
    assert result.data_loss.acknowledged > 0
    assert "logs/main/n1.log" in cluster.artifacts()


def test_own_load_measures_an_outage_of_known_length(firedrill):
    cluster = firedrill.cluster(store(), expect={"recovery": ["request.time_to_recover < 1s"]}, **LOOSE)
    url = f"http://{cluster.address('n1')}/healthz"
    slow, fast = [], []

    def request(_):
        began = time.monotonic()
        urlopen(url).close()
        (slow if time.monotonic() - began > 0.5 else fast).append(began)

    cluster.start_load(request, rate=40, timeout=0.5)
    cluster.wait_steady()
    before = time.monotonic()
    with cluster.freeze({"node": "n1"}) as fault:
        after = time.monotonic()
        with pytest.raises(NeverRecovered):
            fault.wait_recovered(timeout=1)
    measured = fault.wait_recovered().time_to_recover
    # By the client's own log, the outage ended after its last slow request began, and before the next one's timeout.
    ended_by = min(began for began in fast if began > max(slow)) + 0.5
    assert measured.high > max(slow) - after > 1 and measured.low < ended_by - before, measured
    with pytest.raises(Failed, match="budget request.time_to_recover < 1s is exceeded"):
        cluster.finish()
    # The only node was frozen, so the outage lasted until the heal.
    longest = max(fault.recovery().stages, key=lambda stage: stage.length.low)
    assert (longest.kind, longest.evidence) == ("fault", f"fault {fault.id} was healed")


def test_impact_after_the_wait_for_recovery_is_inconclusive(firedrill):
    cluster, failures = firedrill.cluster(store(), **LOOSE), []
    cluster.start_load(lambda _: failures.pop() if failures else True, rate=50)
    cluster.freeze({"node": "n1"}).wait_recovered()
    failures.extend([False] * 100)
    while failures:
        time.sleep(0.05)
    with pytest.raises(Inconclusive, match="ended too early"):
        cluster.finish()


def test_calls_that_still_hang_prevent_recovery(firedrill):
    cluster = firedrill.cluster(store(), **LOOSE)
    url = f"http://{cluster.address('n1')}/healthz"
    # Only every third operation needs the node.
    cluster.start_load(lambda number: number % 3 or urlopen(url).close(), rate=60, timeout=60)
    with cluster.freeze({"node": "n1"}) as fault, pytest.raises(NeverRecovered):
        fault.wait_recovered(timeout=2)
    with pytest.raises(ControllerError, match="without `writes`"):
        cluster.finish(read_back=list)
    cluster.abort()


def test_recovery_that_cannot_be_measured_is_not_a_failure(firedrill):
    cluster = firedrill.cluster(store(), **LOOSE)
    cluster.start_load(lambda _: None, rate=5)
    with cluster.freeze({"node": "n1"}) as fault, pytest.raises(Inconclusive, match="too few operations"):
        fault.wait_recovered(timeout=1)
    cluster.abort()


def test_fault_that_the_load_bypasses_is_inconclusive(firedrill):
    cluster = firedrill.cluster(store(), **LOOSE)
    url = f"http://{cluster.nodes()['n1'].endpoints['client']}/healthz"
    cluster.start_load(lambda _: urlopen(url).close(), rate=100)
    cluster.inject({"isolate": {"target": {"node": "n1"}, "plane": "client"}}).wait_recovered()
    with pytest.raises(Inconclusive, match="traffic"):
        cluster.finish()


@pytest.mark.parametrize(("options", "lost"), [((), 0), (("--buffered",), 5)])
def test_single_writes_are_checked_without_a_load(firedrill, options, lost):
    cluster = firedrill.cluster(store(*options), settle={"stable_for": "100ms"})
    items = f"http://{cluster.address('n1')}/items"
    for _ in range(5):
        assert cluster.write(lambda item: urlopen(Request(f"{items}/{item}", method="PUT")).close())
    cluster.kill({"node": "n1"})
    result = cluster.finish(read_back=lambda: urlopen(items).read().split(), check=False)
    assert (result.data_loss.lost, result.exit_code) == (lost, 7 if lost else 0), result.reasons
    with pytest.raises(Error, match="finished without this `read_back`"):
        cluster.finish(read_back=list, check=False)


@pytest.mark.parametrize("is_kept", [True, False])
def test_write_acknowledged_after_its_timeout_must_be_kept(firedrill, is_kept):
    steady_state = {"for": "1s", "require": ["put.success >= 99%", "put.p99 < 500ms"]}
    cluster, stored = firedrill.cluster(store(), **{**LOOSE, "steady_state": steady_state}), []
    timed_out = threading.Event()

    def put(item):
        if item == 1:
            timed_out.wait(60)
        if item != 1 or is_kept:
            stored.append(item)

    cluster.start_load(put, rate=40, timeout=0.5, read_back=lambda: stored)
    cluster.wait_steady()
    timed_out.set()
    result = cluster.finish(check=False)
    assert (result.data_loss.lost, result.exit_code) == ((0, 0) if is_kept else (1, 7)), result.reasons
    assert json.loads(Path(cluster.dir, "run.json").read_text())["exit_code"] == result.exit_code


ROLLOUT = {"batch": "100%", "gate": {"health": {"require": ["request.success >= 99%"], "for": "1s", "timeout": "30s"}}}


def test_health_gate_uses_the_callers_load(firedrill):
    cluster = firedrill.cluster(store(), **LOOSE)
    url = f"http://{cluster.address('n1')}/healthz"
    cluster.start_load(lambda _: urlopen(url).close(), rate=40)
    cluster.migrate({"rolling_restart": ROLLOUT})
    cluster.finish()


def test_health_gate_without_a_load_is_refused(firedrill):
    cluster = firedrill.cluster(store())
    with pytest.raises(ControllerError, match="gate: none"):
        cluster.migrate({"rolling_restart": ROLLOUT})
    cluster.abort()


CLIENT = """
import json, sys
from firedrill import Controller
with Controller(sys.argv[1]).cluster(lease=2, **json.loads(sys.argv[2])) as cluster:
    cluster.wait_steady()
    print(cluster.id, cluster.dir, flush=True)
    input()
    cluster.kill("leader").wait_recovered()
"""


def test_killed_client_loses_its_cluster_and_the_others_pass(chat, tmp_path):
    with Controller.start(["--max-runs", "4"], cwd=tmp_path) as controller:
        command = [sys.executable, "-c", CLIENT, controller.url, json.dumps(chat)]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        clients = [subprocess.Popen(command, **pipes) for _ in range(4)]
        try:
            runs, directories = zip(*(client.stdout.readline().split() for client in clients))
            assert all(len(processes_in(directory)) >= 3 for directory in directories)
            with pytest.raises(ControllerError) as fifth:
                controller.cluster(**chat)
            assert (fifth.value.code, fifth.value.reason) == (grpc.StatusCode.RESOURCE_EXHAUSTED, "BUSY")

            clients[0].kill()
            for client in clients[1:]:
                print(file=client.stdin, flush=True)
            assert [client.wait(timeout=120) for client in clients[1:]] == [0, 0, 0]
        finally:
            for client in clients:
                client.kill()
                client.communicate()
        killed, *others = (controller.call("GetRun", run=run) for run in runs)
        assert killed.state == controller_pb2.RUN_STATE_EXPIRED and not processes_in(directories[0])
        for run in others:
            assert run.result.verdict == results_pb2.VERDICT_PASS and run.result.data_loss.acknowledged > 0


def test_private_controller_ends_with_its_owner(tmp_path):
    owner = """
from firedrill import Controller
controller = Controller.start()
print(controller._process.pid, controller.cluster({"kind": "messaging", "nodes": 1}, lease=600).dir, flush=True)
input()
"""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-c", owner], cwd=tmp_path, **pipes) as process:
        pid, directory = process.stdout.readline().split()
        assert processes_in(directory)
        process.kill()
    deadline = time.monotonic() + 60
    while Path(f"/proc/{pid}/exe").exists() or processes_in(directory):
        assert time.monotonic() < deadline, "the controller or its node is still running"
        time.sleep(0.1)


def test_verdict_fails_a_test_that_never_asks_for_it(pytester):
    pytester.makepyfile(f"""
        import pytest

        def test_lost_load(request):
            cluster = request.getfixturevalue("firedrill").cluster({store()!r}, validity={{"lag_p99": "250ms"}})
            cluster.start_load(lambda item: None, rate=50, read_back=list)

        def test_unread_write(firedrill):
            firedrill.cluster({store()!r}, settle={{"stable_for": "100ms"}}).write(lambda item: None)

        def test_raw_write(firedrill):
            cluster = firedrill.cluster({store()!r}, settle={{"stable_for": "100ms"}})
            cluster.controller.call("SubmitOperations", run=cluster.id, operations=[{{"id": 1, "outcome": "OUTCOME_OK"}}])

        @pytest.fixture
        def write(firedrill):
            cluster, stored = firedrill.cluster({store()!r}, settle={{"stable_for": "100ms"}}), []
            yield lambda: cluster.write(stored.append)
            cluster.finish(read_back=lambda: stored)

        def test_read_back_in_teardown(write):
            assert write()

        def test_plain_fixture(firedrill):
            assert firedrill.cluster({store()!r}).address("n1")
    """)
    result = pytester.runpytest_subprocess()
    result.assert_outcomes(passed=4, failed=1, errors=2)
    result.stdout.fnmatch_lines(["FAILED *test_lost_load*", "ERROR *test_unread_write*", "ERROR *test_raw_write*"], consecutive=False)


def test_single_writes_that_fail_after_the_heal_prevent_a_pass(firedrill):
    cluster, stored = firedrill.cluster(store(), settle={"stable_for": "100ms"}), []
    cluster.write(stored.append)
    for step in [{"load": {"factor": 2}}, {"clock_jump": {"target": "all", "offset": "+1h"}}]:
        with pytest.raises(ControllerError, match="FAILED_PRECONDITION: `.*` needs"):
            cluster.inject(step)
    cluster.kill({"node": "n1"}).heal()
    cluster.write(lambda _: False)
    with pytest.raises(Inconclusive, match="none of 1 single writes"):
        cluster.finish(read_back=lambda: stored)


def test_token_is_required_but_not_for_reflection(firedrill_controller, tmp_path):
    assert "firedrill.v1.Controller" in ProtoReflectionDescriptorDatabase(firedrill_controller.channel).get_services()
    (tmp_path / "token").write_text("0" * 64)
    with Controller(firedrill_controller.url, token_file=tmp_path / "token") as other:
        with pytest.raises(ControllerError) as refused:
            other.call("ListRuns")
    assert (refused.value.code, refused.value.reason) == (grpc.StatusCode.UNAUTHENTICATED, "WRONG_TOKEN")


def test_only_a_plain_return_counts_as_acknowledged():
    def raising(error):
        def function(_):
            raise error

        return function

    for function, outcome in [
        (lambda _: None, cluster_pb2.OUTCOME_OK),
        (lambda _: False, cluster_pb2.OUTCOME_UNKNOWN),
        (lambda _: (yield), cluster_pb2.OUTCOME_UNKNOWN),
        (lambda _: ThreadPoolExecutor().submit(time.sleep, 0.01), cluster_pb2.OUTCOME_OK),
        (lambda it: ThreadPoolExecutor().submit(raising(OSError()), it), cluster_pb2.OUTCOME_UNKNOWN),
        (raising(OSError()), cluster_pb2.OUTCOME_UNKNOWN),
        (raising(Rejected()), cluster_pb2.OUTCOME_FAILED),
    ]:
        assert perform(function, 1, time.monotonic_ns).outcome == outcome


def test_comparisons_respect_the_error_bound():
    near = results_pb2.Measurement(measured={"value": 1990, "bound": 50})
    longest = Time.longest([near, results_pb2.Measurement(not_measured="NOT_MEASURED_NOT_APPLICABLE")])
    assert longest < 2.1 and longest > 1.9 and not longest < 2 and not longest > 2
    assert Time.longest([near, results_pb2.Measurement(not_measured="NOT_MEASURED_NEVER")]) > 1e9
    for measurements in [[], [near, results_pb2.Measurement(not_measured="NOT_MEASURED_UNRESOLVED")]]:
        assert not Time.longest(measurements) < math.inf
