"""Tests of `firedrill.Driver` through its protocol, without firedrill."""

import contextlib
import itertools
import queue
import subprocess
import sys
from pathlib import Path

import grpc
import pytest
from firedrill.v1 import driver_pb2 as pb
from firedrill.v1 import driver_pb2_grpc

TIMEOUT = 20
OK = ("OUTCOME_OK", "")
SCRIPTED = Path(__file__).with_name("scripted_driver.py")


class Harness:
    def __init__(self, process, channel, **settings):
        self.process, self.rpc = process, driver_pb2_grpc.DriverStub(channel)
        node = pb.DriverNode(name="n1", address="127.0.0.1:7", direct={"admin": "127.0.0.1:8"})
        self.features = self.call("Configure", pb.ConfigureRequest(nodes=[node], **settings))
        self.requests, self.ids, self.answered = queue.Queue(), itertools.count(1), {}
        self.responses = self.call("Perform", iter(self.requests.get, None))

    def call(self, method, request):
        return getattr(self.rpc, method)(request, timeout=TIMEOUT)

    def begin(self, kind, timeout_ms=10_000, **fields):
        request = pb.PerformRequest(id=next(self.ids), kind=f"KIND_{kind}", node="n1", timeout_ms=timeout_ms, **fields)
        self.requests.put(request)
        return request.id

    def outcome(self, request_id):
        while request_id not in self.answered:
            response = next(self.responses)
            assert response.id not in self.answered
            self.answered[response.id] = response
        return pb.PerformResponse.Outcome.Name(self.answered[request_id].outcome), self.answered[request_id].error

    def perform(self, kind, **fields):
        return self.outcome(self.begin(kind, **fields))

    def connect(self, connection, user="u1", **fields):
        return self.perform("CONNECT", connection=connection, session=pb.Session(user=user), **fields)

    def notes(self, log=""):
        return [item.body.decode() for item in self.call("ReadLog", pb.ReadLogRequest(log=log))]


@contextlib.contextmanager
def started(*arguments, **settings):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([sys.executable, *arguments], text=True, **pipes) as process:
        try:
            with grpc.insecure_channel(process.stdout.readline().strip(), [("grpc.enable_http_proxy", 0)]) as channel:
                harness = Harness(process, channel, **settings)
                yield harness
                harness.requests.put(None)
        finally:
            process.kill()


@pytest.fixture
def driver():
    with started(SCRIPTED) as harness:
        yield harness


def subclass(*lines):
    return "import firedrill\nclass Mine(firedrill.Driver):\n" + "".join(f"  {line}\n" for line in lines) + "Mine().run()"


def code_of(call):
    with pytest.raises(grpc.RpcError) as raised:
        call()
    return raised.value.code()


def test_features_follow_from_the_methods(driver):
    assert driver.features == pb.DriverFeatures(
        consumes=True, reads=True, reports_status=True, sessions=True, registers=True
    )
    with started("-c", subclass("routes = True", "async def put(self, op): op.node = self.nodes['n1']")) as router:
        assert router.features == pb.DriverFeatures(routes=True)
        assert router.perform("PUT") == OK
        assert router.answered[1].node == "n1"
        assert router.perform("REQUEST") == ("OUTCOME_FAILED", "the driver does not define `request`")


def test_read_through_gets_the_node_that_the_request_names():
    source = subclass(
        "routes = reads_only_logs = subscription_leaders = True",
        "async def put(self, op): pass",
        "async def read(self, log): return [(1, b'leader')]",
        "async def read_through(self, node, log): return [(1, f'{log} on {node.name}'.encode())]",
    )
    with started("-c", source) as driver:
        assert driver.features == pb.DriverFeatures(
            routes=True, reads=True, reads_through_nodes=True, reads_only_logs=True, subscription_leaders=True
        )
        assert driver.notes("k1") == ["leader"]
        assert [item.body for item in driver.call("ReadLog", pb.ReadLogRequest(log="k1", node="n1"))] == [b"k1 on n1"]


def test_incomplete_driver_does_not_start():
    source = subclass("async def connect(self, connection): pass")
    command = [sys.executable, "-c", source]
    ended = subprocess.run(command, input="", capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert ended.returncode == 1
    assert "Mine defines `connect`, so it must define `send` too" in ended.stderr


def test_outcomes(driver):
    assert driver.perform("PUT") == OK
    assert driver.answered[1].position == 7
    assert driver.perform("PUT", body=b"reject") == ("OUTCOME_FAILED", "queue full")
    assert driver.perform("PUT", body=b"read-only") == ("OUTCOME_FAILED", "ReadOnly")
    assert driver.perform("PUT", body=b"library") == ("OUTCOME_UNKNOWN", "LibraryError")
    assert driver.perform("PUT", body=b"reset") == ("OUTCOME_UNKNOWN", "ConnectionResetError")
    for body in (b"hang", b"slow-to-cancel"):
        assert driver.perform("PUT", body=body, timeout_ms=20) == ("OUTCOME_UNKNOWN", "timeout")


def test_answers_pings_and_exits_while_an_operation_hangs(driver):
    put = driver.begin("PUT", body=b"slow-to-cancel")
    assert driver.perform("PING") == OK
    assert put not in driver.answered
    driver.process.stdin.close()
    assert driver.process.wait(TIMEOUT) == 0


def test_ping_waits_behind_a_backlog_of_deliveries():
    # More than gRPC buffers while nothing reads it.
    flood = "  for _ in range(int(connection.session.user)): await connection.deliver(bytes(1 << 20))"
    connect = ("async def connect(self, connection):", flood, "  connection.ready()")
    with started("-c", subclass("async def send(self, *_): pass", *connect)) as driver:
        events = driver.call("Listen", pb.ListenRequest())
        driver.connect(1, "0")
        assert next(events).closed
        assert driver.connect(2, "64") == OK
        assert driver.perform("PING", timeout_ms=300) == ("OUTCOME_UNKNOWN", "timeout")
        while not next(events).closed:
            pass
        assert driver.perform("PING") == OK


@pytest.mark.parametrize(
    ("operation", "expected"),
    [
        (lambda driver: driver.perform("PUT", body=b"typo"), "NameError"),
        (lambda driver: driver.perform("PUT", body=b"typo-in-callback"), "NameError"),
        (lambda driver: driver.perform("PUT", body=b"no-await"), "never awaited"),
        (lambda driver: driver.perform("PUT", body=b"no-file"), "ca.pem"),
        (lambda driver: driver.perform("PUT", body=b"no-descriptors"), "Too many open files"),
        (lambda driver: driver.connect(1, "typo"), "NameError"),
        (lambda driver: driver.notes("typo"), "NameError"),
    ],
)
def test_bug_ends_the_driver_without_an_answer(driver, operation, expected):
    code_of(lambda: operation(driver))
    assert driver.process.wait(TIMEOUT) == 1
    assert expected in driver.process.stderr.read()


def test_other_calls_are_unavailable_while_the_system_is(driver):
    def set_up(user):
        return driver.call("SetUp", pb.SetUpRequest(sessions=[pb.Session(user=user)]))

    assert code_of(lambda: set_up("reset")) == grpc.StatusCode.UNAVAILABLE
    assert code_of(lambda: driver.notes("library")) == grpc.StatusCode.UNAVAILABLE
    set_up("u1")
    status = driver.call("GetReplicaStatus", pb.GetReplicaStatusRequest(node="n1"))
    assert status == pb.ReplicaStatus(role="ROLE_FOLLOWER", term=3, in_sync=False, version="127.0.0.1:8")


def test_consumer_restarts_and_drain_counts_its_messages(driver):
    for log in ("a", "reset", "b"):
        driver.perform("PUT", log=log)
    assert code_of(lambda: driver.call("Drain", pb.DrainRequest())) == grpc.StatusCode.UNAVAILABLE
    messages = driver.call("Consume", pb.ConsumeRequest())
    assert [next(messages).log, next(messages).log] == ["a", "b"]
    assert driver.call("Drain", pb.DrainRequest()).consumed == 2


def test_connection_reports_its_messages_and_then_its_end(driver):
    for connection, last in ((1, b"reset"), (2, b"end")):
        assert driver.connect(connection) == OK
        for body in (b"hello", last):
            driver.perform("SEND", connection=connection, body=body)
    # Nothing is dropped for coming before Listen.
    hello = pb.ReceivedMessage(body=b"hello", sender="u1")
    assert list(itertools.islice(driver.call("Listen", pb.ListenRequest()), 4)) == [
        pb.ConnectionEvent(connection=1, message=hello),
        pb.ConnectionEvent(connection=1, closed="ConnectionResetError"),
        pb.ConnectionEvent(connection=2, message=hello),
        pb.ConnectionEvent(connection=2, closed="connection ended"),
    ]
    assert driver.perform("SEND", connection=1) == ("OUTCOME_FAILED", "not connected")


def test_failed_connects_and_disconnects_close_without_an_event(driver):
    assert driver.connect(1, "reject") == ("OUTCOME_FAILED", "queue full")
    assert driver.connect(2, "hang", timeout_ms=20) == ("OUTCOME_UNKNOWN", "timeout")
    assert driver.connect(3) == OK
    send = driver.begin("SEND", connection=3, log="hang")
    assert driver.perform("DISCONNECT", connection=3) == OK
    assert driver.outcome(send) == ("OUTCOME_UNKNOWN", "connection closed")
    assert driver.notes() == ["closed"] * 3
    for kind in ("DISCONNECT", "PAUSE", "RESUME"):
        assert driver.perform(kind, connection=3) == OK
    driver.connect(4)
    driver.perform("SEND", connection=4)
    assert next(driver.call("Listen", pb.ListenRequest())).connection == 4


def test_paused_connection_neither_hands_over_nor_acknowledges(driver):
    events = driver.call("Listen", pb.ListenRequest())
    for connection in (1, 2, 3):
        driver.connect(connection)
        if connection != 3:
            assert driver.perform("PAUSE", connection=connection) == OK
        driver.perform("SEND", connection=connection, body=b"%d" % connection)
    assert next(events).connection == 3
    driver.perform("DISCONNECT", connection=1)
    assert driver.perform("RESUME", connection=2) == OK
    assert next(events).connection == 2
    assert driver.notes() == ["acknowledged 3", "closed", "acknowledged 2"]


def test_settings_reach_a_driver_that_accepts_them():
    program = subclass(
        "accepts_credentials = accepts_tls = accepts_shards = accepts_consumer_groups = True",
        "async def set_up(self, logs, sessions): self.seen = [sessions[0].group, self.shards, self.shard_of['t1']]",
        "async def request(self, op): self.seen += [op.timeout, self.credentials.password, self.tls.server_name]",
        "async def status(self, node, shard): return firedrill.Status('leader', term=shard, version=repr(self.seen))",
    )
    with started("-c", program, shards=3, credentials={"password": "secret"}, tls={"server_name": "a.test"}) as driver:
        assert all(getattr(driver.features, it) for it in ("credentials", "tls", "shards", "consumer_groups"))
        driver.call("SetUp", pb.SetUpRequest(sessions=[{"group": "g"}], shards={"t1": 1}))
        assert driver.perform("REQUEST", timeout_ms=7500) == OK
        status = driver.call("GetReplicaStatus", pb.GetReplicaStatusRequest(node="n1", shard=2))
        assert (status.term, status.version) == (2, repr(["g", 3, 1, 7.5, "secret", "a.test"]))


def test_register_reports_its_value_and_a_mismatch(driver):
    def answer(kind, **fields):
        assert driver.outcome(request := driver.begin(kind, log="r:1", **fields)) == OK
        return driver.answered[request]

    assert driver.features.registers and not answer("GET").HasField("value")
    answer("SET", value=1)
    assert [answer("COMPARE_AND_SET", expected=1, value=new).mismatch for new in (2, 3)] == [False, True]
    assert answer("GET").value == 2
    answer("SET", value=2**63)
    assert answer("GET").value == 0, "the load never writes such a value"
