"""The connection to a controller."""

from __future__ import annotations

import ipaddress
import json
import os
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from importlib import metadata
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import grpc
from google.protobuf import message_factory

from .cluster import Cluster
from .errors import ControllerError, Error
from .v1 import controller_pb2, controller_pb2_grpc

# Seconds that a call may take unless it waits for something. The controller bounds the waits itself.
CALL_TIMEOUT = 30
STOP_TIMEOUT = 60
CHANNEL_OPTIONS = [
    ("grpc.max_receive_message_length", 64 << 20),
    # Pings end a wait on a controller that has vanished.
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.http2.max_pings_without_data", 0),
]

_Path = str | os.PathLike[str]


class Controller:
    """A client of the controller at `url`: `https://HOST:PORT`, or `http://HOST:PORT` on this machine.

    The token is read from `token_file`, or found automatically if you started the controller on this machine. `tls_ca`,
    `tls_cert` and `tls_key` name PEM files: the certificates to trust, and the client's certificate and key.
    """

    def __init__(
        self,
        url: str,
        *,
        token_file: _Path | None = None,
        tls_ca: _Path | None = None,
        tls_cert: _Path | None = None,
        tls_key: _Path | None = None,
    ) -> None:
        self.url = url
        self._process: subprocess.Popen[bytes] | None = None
        # The runs for which operations were submitted, so that a verdict is owed.
        self._submitted: set[str | None] = set()
        parts = urlsplit(url)
        local = _loopback_address(parts)
        if parts.scheme == "https":
            pems = (Path(path).read_bytes() if path else None for path in (tls_ca, tls_key, tls_cert))
            self.channel = grpc.secure_channel(parts.netloc, grpc.ssl_channel_credentials(*pems), CHANNEL_OPTIONS)
        elif parts.scheme == "http" and local:
            # A proxy from the environment would see the token.
            self.channel = grpc.insecure_channel(local, [*CHANNEL_OPTIONS, ("grpc.enable_http_proxy", 0)])
        else:
            raise Error(f"cannot connect to `{url}`; use https://HOST:PORT, or http://127.0.0.1:PORT on this machine")
        if not token_file and local and (_state_dir() / "tokens" / local).exists():
            token_file = _state_dir() / "tokens" / local
        self._metadata = [("authorization", f"Bearer {Path(token_file).read_text().strip()}")] if token_file else []
        if "TRACEPARENT" in os.environ:
            self._metadata.append(("traceparent", os.environ["TRACEPARENT"]))
        self._stub = controller_pb2_grpc.ControllerStub(self.channel)

    @classmethod
    def start(cls, options: Sequence[str] = ("--allow-any",), *, program: _Path | None = None, cwd: _Path | None = None) -> Controller:
        """Starts a private `firedrill serve` with `options`. It stops with `close`, or when this process ends.

        `program` defaults to FIREDRILL_PROGRAM, the one in this package, or `firedrill` in PATH. Runs are written to
        `runs` below `cwd`.
        """
        program = program or os.environ.get("FIREDRILL_PROGRAM") or _packaged_program() or "firedrill"
        # The presets' scripts call the driver that is installed beside it.
        path = os.pathsep.join(filter(None, [*os.get_exec_path(), os.path.dirname(program)]))
        command = [program, "serve", "--listen", "127.0.0.1:0", "--until-stdin-closes", *options]
        with tempfile.TemporaryFile("w+") as log:
            try:
                process = subprocess.Popen(
                    command, cwd=cwd, env=dict(os.environ, PATH=path), stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log
                )
            except OSError as error:
                raise Error(f"cannot run `{program}` ({error}); see docs/install.md, or set FIREDRILL_PROGRAM") from None
            assert process.stdout is not None
            line = process.stdout.readline().decode().strip()
            if not line.startswith("listening "):
                process.kill()
                process.communicate()
                log.seek(0)
                raise Error(f"`{program} serve` did not start: {log.read()}")
        controller = cls("http://" + line.removeprefix("listening "))
        controller._process = process
        return controller

    def cluster(
        self,
        system: dict[str, Any],
        *,
        name: str = "python",
        backend: str = "",
        seed: int | None = None,
        lease: float = 30,
        **scenario: Any,
    ) -> Cluster:
        """Starts a cluster and returns once its nodes are ready.

        `system` and the further keywords, such as `load` and `expect`, are the sections of a scenario file. If this
        process dies, the cluster is removed after `lease` seconds.
        """
        scenario = {"version": 2, "name": name, "description": "A drill written in Python.", "system": system, **scenario}
        text = json.dumps(scenario, indent=2, default=os.fspath, ensure_ascii=False)
        request = controller_pb2.StartRunRequest(scenario_yaml=text, scenario_path=name, backend=backend, seed=seed)
        return Cluster(self, self.call("StartCluster", timeout=None, scenario=request, lease_ms=round(lease * 1e3)), lease)

    def call(self, method: str, *, timeout: float | None = CALL_TIMEOUT, **fields: Any) -> Any:
        """Calls a unary method of `firedrill.v1.Controller` with these request fields. Raises `ControllerError`."""
        if method == "SubmitOperations":
            self._submitted.add(fields.get("run"))
        try:
            return getattr(self._stub, method)(_request(method, fields), timeout=timeout, metadata=self._metadata)
        except grpc.RpcError as error:
            raise ControllerError(error) from None

    def stream(self, method: str, **fields: Any) -> Iterator[Any]:
        """Like `call`, for a method that returns a stream."""
        responses = getattr(self._stub, method)(_request(method, fields), metadata=self._metadata)
        try:
            yield from responses
        except grpc.RpcError as error:
            raise ControllerError(error) from None
        finally:
            responses.cancel()

    def close(self) -> None:
        """Disconnects. A controller from `start` removes its clusters and exits."""
        self.channel.close()
        if self._process:
            self._process.terminate()
            self._process.communicate(timeout=STOP_TIMEOUT)
            self._process = None

    def __enter__(self) -> Controller:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _packaged_program():
    files = (file for package in metadata.distributions(name="firedrill-chaos") for file in package.files or ())
    return next((str(file.locate().resolve()) for file in files if file.match("bin/firedrill")), None)


def _request(method, fields):
    descriptor = controller_pb2.DESCRIPTOR.services_by_name["Controller"].methods_by_name[method].input_type
    return message_factory.GetMessageClass(descriptor)(**fields)


def _loopback_address(url):
    try:
        ip = ipaddress.ip_address("127.0.0.1" if url.hostname == "localhost" else url.hostname)
    except ValueError:
        return None
    host = f"[{ip}]" if ip.version == 6 else ip
    return f"{host}:{url.port or 80}" if ip.is_loopback else None


def _state_dir():
    state_home = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state"
    return Path(os.environ.get("FIREDRILL_STATE_DIR") or Path(state_home, "firedrill"))
