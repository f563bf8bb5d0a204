"""A base class for drivers. docs/drivers.md in the repository is the guide."""

import asyncio
import collections
import contextlib
import errno
import os
import re
import resource
import ssl
import sys
import threading
import traceback
import warnings
from dataclasses import dataclass, field
from typing import Any

import grpc

from .errors import Rejected
from .v1 import driver_pb2 as pb
from .v1 import driver_pb2_grpc

# At either limit the driver waits, and firedrill reports the stall.
IN_FLIGHT_MAX = 1 << 16
QUEUE_MAX = 1 << 14
RECONNECT_INTERVAL = 0.1

_Request, _Response = pb.PerformRequest, pb.PerformResponse
_NETWORK_ERRORS = (OSError, EOFError, asyncio.TimeoutError)
# Errors of the driver's own host, which say nothing about the system.
_FILE_ERRORS = (FileNotFoundError, IsADirectoryError, PermissionError)
_EXHAUSTED = {errno.EMFILE, errno.ENFILE, errno.EADDRNOTAVAIL}


@dataclass(frozen=True)
class Node:
    """`host` and `port` are the `client` port, subject to faults. The dicts map each port's name to `IP:PORT`."""

    name: str
    host: str
    port: int
    direct: dict[str, str]  # Bypasses network faults. Use it in `status`.
    advertised: dict[str, str]  # As the other nodes know it.


@dataclass(frozen=True)
class Credentials:
    """The account to log in with."""

    username: str
    password: str = field(repr=False)


@dataclass(frozen=True)
class Tls:
    """`context` trusts the scenario's certificates. Each node's certificate must be valid for `server_name`."""

    context: ssl.SSLContext
    server_name: str


@dataclass(frozen=True)
class Session:
    """One device of one user. It gets the messages of `inbox`, which is `user` or a topic."""

    user: str
    device: int
    inbox: str
    group: str = ""  # If set, each message must reach one member of this consumer group.


def _session(message):
    return Session(message.user, message.device, message.inbox, message.group)


@dataclass
class Operation:
    """One attempt. The attempts of one put or send share `item`. A driver that routes may set `node`."""

    node: Node | None
    log: str
    body: bytes
    item: int
    timeout: float  # In seconds.
    value: int = 0  # What to store in a register.
    expected: int = 0  # What a compare-and-set must find.
    local: bool = False  # Whether a replica may answer a get from its own copy.

    @property
    def key(self) -> str:
        """The name of a register."""
        return self.log

    @property
    def inbox(self) -> str:
        """The user or topic that a send goes to."""
        return self.log


@dataclass(frozen=True)
class Status:
    """What a node says about itself. `role` is "leader", "follower" or "none". See `ReplicaStatus` in driver.proto."""

    role: str
    term: int = 0
    in_sync: bool | None = None
    version: str = ""
    delay_ms: int = 0


class Connection:
    """One connection of `session` to `node`. `client` is what was passed to `ready`."""

    session: Session
    #: None if the driver sets `routes`. Such a driver may store the node that it chose here.
    node: Node | None
    client: Any

    def __init__(self, number, session, node, events):
        self.session, self.node, self.client = session, node, None
        self._number, self._events, self._task, self._sends = number, events, None, set()
        self._opened = asyncio.get_running_loop().create_future()
        self._closed, self._in_order, self._unpaused = False, asyncio.Lock(), asyncio.Event()
        self._unpaused.set()

    def ready(self, client: Any = None) -> None:
        """Reports that a message sent from now on, through any node, will reach this session."""
        self.client = client
        if not self._opened.done():
            self._opened.set_result(None)

    async def deliver(self, body: bytes, sender: str = "") -> None:
        """Hands over a message, and waits while the client is paused. Acknowledge the message only afterwards."""
        message = pb.ReceivedMessage(body=body, sender=sender)
        async with self._in_order:
            await self._unpaused.wait()
            if self._closed:
                raise asyncio.CancelledError
            await self._events.put(pb.ConnectionEvent(connection=self._number, message=message))


class Driver:
    """Subclass this, define the coroutines that the system supports, and call `run`.

    start()                 Creates clients for `self.nodes`. The nodes are not running yet.
    set_up(logs, sessions)  Creates streams, tables or accounts. Repeated after an error.
    request(op)             The operation of a `request` load, and the health check of a `put` load.
    put(op)                 Appends or publishes `op.body` to `op.log`. Returns its position, or None.
    read(log)               Returns the whole log as pairs of position and body.
    read_through(node, log) Returns the same, as a client of `node` reads it. Finds a node that has lost its copy.
    consume(deliver)        Awaits `deliver(log, body, position=None)` for each message. Called again when it ends.
    drain()                 Returns whether the consumer has received all that the broker holds.
    status(node)            Returns a `Status`. With `accepts_shards`, it also gets the shard.
    connect(connection)     Logs in, subscribes, calls `connection.ready`, and awaits `connection.deliver` for each
                            message until the connection ends. A disconnect cancels it.
    send(connection, op)    Sends `op.body` to `op.inbox`.
    get(op)                 Returns the integer in the register `op.key`, or None.
    set(op)                 Stores `op.value` in `op.key`.
    compare_and_set(op)     Atomically stores `op.value` if `op.key` holds `op.expected`. Returns whether it did.

    Returning from an operation means that the system acknowledged it. Operations are cancelled at their timeout.
    `Rejected` and `rejections` mean that it certainly had no effect. Network errors, timeouts and `errors` leave the
    outcome unknown. Any other exception is a bug, and ends the driver with its traceback.
    """

    #: The client library, its version, and any retries or buffering that could not be turned off.
    description = ""
    #: The client library's exceptions for a system that fails or does not answer.
    errors: tuple[type[BaseException], ...] = ()
    #: The client library's exceptions for an operation that certainly had no effect.
    rejections: tuple[type[BaseException], ...] = ()
    #: Whether the driver chooses the nodes. Operations and connections then come without one.
    routes = False
    #: Whether a put or send that is repeated with the same `item` takes effect at most once.
    idempotent = False
    #: Whether the driver serves several kinds of load. Otherwise a run warns of each method that its load does not use.
    general_purpose = False
    #: Whether `read` returns only the logs of a `put` load, and no inboxes.
    reads_only_logs = False
    #: Whether each subscription has a leader of its own, which `status` does not report.
    subscription_leaders = False
    #: Whether the driver applies `credentials`, and `tls`. Otherwise a scenario that sets them is refused.
    accepts_credentials = accepts_tls = False
    #: The same for `shards`, `Session.group` and `Operation.local`.
    accepts_shards = accepts_consumer_groups = accepts_local_reads = False
    #: A dict from node name to `Node`, set before `start`. Iterate over `nodes.values()` to get the nodes.
    nodes: dict[str, Node]
    #: What the scenario sets, from `start` on.
    credentials: Credentials | None = None
    tls: Tls | None = None
    #: With `accepts_shards`: their number, from `start` on, and the shard of each log and inbox, from `set_up` on.
    shards: int
    shard_of: dict[str, int]

    def run(self) -> None:
        """Serves firedrill, and exits the process when standard input ends."""
        # Each connection needs a file descriptor or more.
        with contextlib.suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
        # Without its `await`, an operation would count as acknowledged and then as lost.
        warnings.filterwarnings("error", "coroutine .* was never awaited", module=re.escape(type(self).__module__) + "$")
        sys.unraisablehook = _unraisable
        asyncio.run(_Service(self).serve())


def _exit(status):
    with contextlib.suppress(OSError):
        sys.stdout.flush()
    # A normal exit would wait for the client library's tasks and threads.
    os._exit(status)


def _full_text(error):
    """Returns the start of an error's message, as text that protobuf accepts."""
    return str(error)[:1000].encode(errors="replace").decode()


def _crash(error):
    traceback.print_exception(error)
    _exit(1)


def _unraisable(event):
    if isinstance(event.exc_value, RuntimeWarning):
        _crash(event.exc_value)
    sys.__unraisablehook__(event)


def _exit_at_end_of_input():
    while os.read(0, 4096):
        pass
    _exit(0)


def _is_local(error):
    if isinstance(error, _FILE_ERRORS):
        return True
    # Libraries wrap a lack of file descriptors or ports in their own connection errors.
    for _ in range(10):
        if isinstance(error, OSError) and error.errno in _EXHAUSTED:
            return True
        error = error and (error.__cause__ or error.__context__)
    return False


class _Stream(asyncio.Queue):
    """Messages on their way to firedrill."""

    is_open = False

    async def __aiter__(self):
        self.is_open = True
        while True:
            if isinstance(item := await self.get(), asyncio.Event):
                item.set()
            else:
                yield item

    async def flush(self):
        """Waits until all that is queued now has been written."""
        if self.is_open:
            await self.put(written := asyncio.Event())
            await written.wait()


class _Service(driver_pb2_grpc.DriverServicer):
    def __init__(self, driver):
        self.driver, self.tasks, self.connections, self.consumed = driver, set(), {}, 0
        self.events, self.messages = _Stream(QUEUE_MAX), _Stream(QUEUE_MAX)
        pairs = [("consume", "drain"), ("drain", "consume"), ("connect", "send"), ("send", "connect")]
        pairs += [("compare_and_set", "get"), ("compare_and_set", "set"), ("read_through", "read")]
        for method, needed in pairs + ([] if driver.routes else [("put", "request"), ("compare_and_set", "request")]):
            if self.has(method) and not self.has(needed):
                raise TypeError(f"{type(driver).__name__} defines `{method}`, so it must define `{needed}` too")
        if not any(map(self.has, ("request", "put", "send", "compare_and_set"))):
            raise TypeError(f"{type(driver).__name__} must define `request`, `put` or `send`, or the methods of a register")

    def has(self, method):
        return hasattr(self.driver, method)

    async def serve(self):
        asyncio.get_running_loop().set_exception_handler(self.unhandled)
        server = grpc.aio.server()
        driver_pb2_grpc.add_DriverServicer_to_server(self, server)
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        threading.Thread(target=_exit_at_end_of_input, daemon=True).start()
        print(f"127.0.0.1:{port}", flush=True)
        await server.wait_for_termination()

    def unhandled(self, loop, context):
        """Catches bugs in tasks and callbacks that nothing awaits."""
        if "exception" in context:
            self.classify(context["exception"])
        loop.default_exception_handler(context)

    def spawn(self, coroutine):
        task = asyncio.create_task(coroutine)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        return task

    def classify(self, error):
        """Returns the outcome and a reason without ids or addresses. Ends the process if `error` is a bug."""
        if hasattr(error, "subgroup"):  # An ExceptionGroup, which Python 3.10 lacks.
            reasons = [self.classify(member)[1] for member in error.exceptions]
            return _Response.OUTCOME_UNKNOWN, reasons[0]
        if isinstance(error, Rejected):
            return _Response.OUTCOME_FAILED, str(error) or "rejected"
        if not _is_local(error):
            if isinstance(error, self.driver.rejections):
                return _Response.OUTCOME_FAILED, type(error).__name__
            if isinstance(error, (_NETWORK_ERRORS, self.driver.errors)):
                return _Response.OUTCOME_UNKNOWN, type(error).__name__
        return _crash(error)

    @contextlib.asynccontextmanager
    async def unavailable_on_error(self, context):
        try:
            yield
        except Exception as error:
            await context.abort(grpc.StatusCode.UNAVAILABLE, f"{self.classify(error)[1]}: {error}")

    async def Configure(self, request, context):
        driver = self.driver
        driver.nodes = {}
        if driver.accepts_shards:
            driver.shards = request.shards or 1
        for node in request.nodes:
            host, port = node.address.rsplit(":", 1)
            driver.nodes[node.name] = Node(node.name, host.strip("[]"), int(port), dict(node.direct), dict(node.advertised))
        try:
            if request.HasField("credentials"):
                driver.credentials = Credentials(request.credentials.username, request.credentials.password)
            if request.HasField("tls"):
                driver.tls = Tls(ssl.create_default_context(cadata=request.tls.trusted_pem or None), request.tls.server_name)
            if self.has("start"):
                await driver.start()
            return pb.DriverFeatures(
                description=driver.description,
                routes=driver.routes,
                idempotent=driver.idempotent,
                consumes=self.has("consume"),
                reads=self.has("read"),
                reports_status=self.has("status"),
                sessions=self.has("connect"),
                tls=driver.accepts_tls,
                credentials=driver.accepts_credentials,
                shards=driver.accepts_shards,
                consumer_groups=driver.accepts_consumer_groups,
                registers=self.has("compare_and_set"),
                local_reads=driver.accepts_local_reads,
                general_purpose=driver.general_purpose,
                reads_through_nodes=self.has("read_through"),
                reads_only_logs=driver.reads_only_logs,
                subscription_leaders=driver.subscription_leaders,
            )
        except Exception as error:
            _crash(error)

    async def SetUp(self, request, context):
        if self.driver.accepts_shards:
            self.driver.shard_of = collections.defaultdict(int, request.shards)
        if not self.has("set_up"):
            await context.abort(grpc.StatusCode.UNIMPLEMENTED, "the driver does not define `set_up`")
        async with self.unavailable_on_error(context):
            await self.driver.set_up(list(request.logs), list(map(_session, request.sessions)))
        return pb.SetUpResponse()

    async def ReadLog(self, request, context):
        async with self.unavailable_on_error(context):
            if request.node:
                stored = await self.driver.read_through(self.driver.nodes[request.node], request.log)
            else:
                stored = await self.driver.read(request.log)
            items = [pb.StoredItem(position=position, body=body) for position, body in stored]
        for item in items:
            yield item

    async def GetReplicaStatus(self, request, context):
        async with self.unavailable_on_error(context):
            shard = [request.shard] if self.driver.accepts_shards else []
            status = await self.driver.status(self.driver.nodes[request.node], *shard)
            return pb.ReplicaStatus(**{**vars(status), "role": f"ROLE_{status.role.upper()}"})

    async def Consume(self, request, context):
        in_order = asyncio.Lock()

        async def deliver(log, body, position=None):
            async with in_order:
                await self.messages.put(pb.ConsumedMessage(log=log, body=body, position=position))
                self.consumed += 1

        async def consume():
            while True:
                try:
                    await self.driver.consume(deliver)
                except Exception as error:
                    print(f"consume: {self.classify(error)[1]}: {error}", file=sys.stderr)
                await asyncio.sleep(RECONNECT_INTERVAL)

        self.spawn(consume())
        async for message in self.messages:
            yield message

    async def Drain(self, request, context):
        async with self.unavailable_on_error(context):
            drained = await self.driver.drain()
            if not isinstance(drained, bool):
                raise TypeError(f"`drain` must return True or False, not {drained!r}")
        if not drained:
            await context.abort(grpc.StatusCode.UNAVAILABLE, "the broker still holds messages")
        return pb.DrainResponse(consumed=self.consumed)

    async def Listen(self, request, context):
        async for event in self.events:
            yield event

    async def Perform(self, requests, context):
        # Bounded by `slots`.
        responses, slots = asyncio.Queue(), asyncio.Semaphore(IN_FLIGHT_MAX)

        async def dispatch():
            async for request in requests:
                await slots.acquire()
                self.begin(request, responses.put_nowait)

        self.spawn(dispatch())
        while True:
            yield await responses.get()
            slots.release()

    def begin(self, request, respond):
        """Starts `request` and responds exactly once, on time even if the client library is slow to cancel."""

        def answer(outcome, error="", **fields):
            if not timer.cancelled():
                timer.cancel()
                respond(_Response(id=request.id, outcome=outcome, error=error, **fields))

        def expire():
            if request.kind == _Request.KIND_DISCONNECT:
                answer(_Response.OUTCOME_OK)
            answer(_Response.OUTCOME_UNKNOWN, "timeout")
            task.cancel()

        async def attempt():
            op = Operation(self.driver.nodes.get(request.node), request.log, request.body, request.item, request.timeout_ms / 1000)
            op.value, op.expected, op.local = request.value, request.expected, request.local
            try:
                fields = await self.perform(request, op)
                outcome, reason = _Response.OUTCOME_OK, ""
            except Exception as error:
                fields, (outcome, reason) = {"error_detail": _full_text(error)}, self.classify(error)
            try:
                answer(outcome, reason, node=op.node.name if self.driver.routes and op.node else "", **fields)
            except Exception as error:
                _crash(error)

        task = self.spawn(attempt())
        # If it has not answered, it was cancelled with its connection.
        task.add_done_callback(lambda _: answer(_Response.OUTCOME_UNKNOWN, "connection closed"))
        timer = asyncio.get_running_loop().call_later(request.timeout_ms / 1000, expire)

    async def perform(self, request, op):
        """Returns the fields of the response."""
        connection = self.connections.get(request.connection)
        match request.kind:
            case _Request.KIND_PING:
                # Otherwise a backlog of deliveries in this process would count as the system's latency.
                await self.events.flush()
                await self.messages.flush()
            case _Request.KIND_PUT:
                position = await self.method("put")(op)
                if position is not None and type(position) is not int:
                    raise TypeError(f"`put` must return a position or None, not {position!r}")
                return {"position": position}
            case _Request.KIND_GET:
                value = await self.method("get")(op)
                if value is not None and (not isinstance(value, int) or isinstance(value, bool)):
                    raise TypeError(f"`get` must return an integer or None, not {value!r}")
                # 0 stands for content that the load never writes.
                return {"value": value if value is None or 0 < value < 2**63 else 0}
            case _Request.KIND_SET:
                await self.method("set")(op)
            case _Request.KIND_COMPARE_AND_SET:
                stored = await self.method("compare_and_set")(op)
                if not isinstance(stored, bool):
                    raise TypeError(f"`compare_and_set` must return True or False, not {stored!r}")
                return {"mismatch": not stored}
            case _Request.KIND_REQUEST:
                await self.method("request")(op)
            case _Request.KIND_CONNECT:
                await self.connect(request, op)
            case _Request.KIND_SEND:
                if not connection or not connection._opened.done():
                    raise Rejected("not connected")
                connection._sends.add(task := asyncio.current_task())
                task.add_done_callback(connection._sends.discard)
                await self.driver.send(connection, op)
            case _Request.KIND_DISCONNECT | _Request.KIND_PAUSE | _Request.KIND_RESUME if not connection:
                pass
            case _Request.KIND_DISCONNECT:
                self.close(connection)
                connection._task.cancel()
                await asyncio.wait([connection._task])
            case _Request.KIND_PAUSE:
                connection._unpaused.clear()
            case _Request.KIND_RESUME:
                connection._unpaused.set()
            case _:
                raise NotImplementedError(f"unknown operation {request.kind}; update the Python package `firedrill`")
        return {}

    def method(self, name):
        if not self.has(name):
            raise Rejected(f"the driver does not define `{name}`")
        return getattr(self.driver, name)

    async def connect(self, request, op):
        session = _session(request.session)
        connection = self.connections[request.connection] = Connection(request.connection, session, op.node, self.events)
        connection._task = self.spawn(self.hold(connection))
        try:
            await connection._opened
        except asyncio.CancelledError:
            self.close(connection)
            connection._task.cancel()
            raise
        finally:
            op.node = connection.node

    async def hold(self, connection):
        """Runs the subclass's `connect`, and reports its end."""
        reason = "connection ended"
        try:
            await self.driver.connect(connection)
        except Exception as error:
            reason = self.classify(error)[1]
            if not connection._opened.done():
                connection._opened.set_exception(error)
        except asyncio.CancelledError:
            # Unless `close` came first, the client library cancelled it, and firedrill must still be told.
            pass
        is_news = connection._opened.done() and not connection._closed and not connection._opened.exception()
        self.close(connection)
        if is_news:
            await self.events.put(pb.ConnectionEvent(connection=connection._number, closed=reason))

    def close(self, connection):
        self.connections.pop(connection._number, None)
        connection._closed = True
        connection._unpaused.set()
        connection._opened.cancel()
        for send in connection._sends:
            send.cancel()
