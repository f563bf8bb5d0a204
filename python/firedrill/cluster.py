"""A leased cluster and its faults."""

from __future__ import annotations

import contextlib
import inspect
import itertools
import json
import os
import secrets
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import grpc

from .errors import ControllerError, Error, Failed, Inconclusive, NeverRecovered
from .load import Load, perform
from .results import Recovery
from .v1 import cluster_pb2, controller_pb2, events_pb2, results_pb2

if TYPE_CHECKING:
    from .controller import Controller

EXIT_INCONCLUSIVE = 5
RECONNECTS_MAX = 5

_ReadBack = Callable[[], Iterable[int | str | bytes]]


class Cluster:
    """A running cluster, from `Controller.cluster`. A background thread renews its lease.

    As a context manager it calls `finish` at the end of the block, so that data loss cannot go unnoticed. If the block
    raises, or the cluster had neither a load nor writes, it calls `abort`.

    A `target` is written as in a scenario: `"leader"`, `{"node": "n2"}`.
    """

    def __init__(self, controller: Controller, started: controller_pb2.StartClusterResponse, lease: float) -> None:
        self.controller, self.id = controller, started.run
        self.dir = started.dir
        """The run directory, on the controller's machine."""
        self.result: results_pb2.RunEnded | None = None
        """The `firedrill.v1.RunEnded`, after `finish`."""
        self._has_load, self._is_steady = started.has_load, False
        self._load: Load | None = None
        self._read_back: _ReadBack | None = None
        # Ids left by an earlier test must not stand in for lost writes. These fit a 32-bit column.
        self._ids = itertools.count(10**9 + secrets.randbelow(10**9))
        self._clock_offset = min(self._read_clock() for _ in range(5))[1]
        self._closed = threading.Event()
        threading.Thread(target=self._renew, args=(lease / 4,), daemon=True).start()

    def nodes(self) -> dict[str, cluster_pb2.Node]:
        """Returns a dict from node name to `firedrill.v1.Node`, which has the `endpoints` and the current roles of the `replicas`."""
        return {node.name: node for node in self._call("ListNodes").nodes}

    def address(self, node: str) -> str:
        """Returns the IP:PORT for clients of `node`. Network faults apply to this address. Raises `KeyError` for an unknown node."""
        found = self.nodes()[node]
        return found.client_link or found.endpoints["client"]

    def start_load(
        self,
        function: Callable[[int], object],
        *,
        rate: int,
        read_back: _ReadBack | None = None,
        timeout: float = 2,
    ) -> None:
        """Calls `function(id)` `rate` times per second, each in its own thread, until `finish`.

        Returns once the baseline is measured, so that a fault follows at once. Raises `Inconclusive` if there is none.

        Returning counts as acknowledged and raising `Rejected` as failed. Any other exception, returning False and taking
        more than `timeout` seconds leave the outcome unknown. If `function` stores `id`, pass `read_back`, which returns
        all stored ids. A write that is acknowledged after its timeout must be among them too.
        """
        _require_plain(function, read_back)
        if read_back and list(read_back()):
            raise Error("`read_back` returns ids before the first write; remove them, because they would hide lost writes")
        schedule = self._call("StartCallerLoad", rate=rate, writes=read_back is not None)
        self._has_load, self._read_back = True, read_back
        self._load = Load(function, schedule, timeout, self._now, self._submit)
        self.wait_steady()

    def write(self, function: Callable[[int], object]) -> bool:
        """Calls `function(id)` once, to store a new id, and returns whether it was acknowledged.

        Outcomes are as in `start_load`. Pass a `read_back` to `finish`.
        """
        _require_plain(function)
        if self._load:
            raise Error("single writes cannot be mixed with `start_load`")
        operation = perform(function, next(self._ids), self._now)
        self._submit([operation])
        return operation.outcome == cluster_pb2.OUTCOME_OK

    def wait_steady(self) -> None:
        """Waits for the baseline. `start_load` and the first fault do this by themselves.

        Raises `Inconclusive` if there is none.
        """
        if not self._is_steady:
            self._call("WaitForSteadyState", timeout=None)
            self._is_steady = True

    def inject(self, step: dict[str, Any], *, lease: float = 600) -> Fault:
        """Injects a scenario step, such as `{"freeze": "leader"}`, and returns its `Fault` once it has taken effect.

        The fault is healed after `lease` seconds at the latest. Raises `Inconclusive` if it did not take effect.
        """
        if self._has_load:
            self.wait_steady()
        injected = self._call("Inject", timeout=None, step_yaml=json.dumps(step), lease_ms=round(lease * 1e3))
        if injected.state != events_pb2.FAULT_STATE_INSTALLED:
            raise Inconclusive(f"fault {injected.fault} was not confirmed: {injected.evidence}")
        return Fault(self, injected)

    def kill(self, target: str | dict[str, Any]) -> Fault:
        """Kills the target with SIGKILL. Healing restarts it."""
        return self.inject({"kill": target})

    def freeze(self, target: str | dict[str, Any]) -> Fault:
        """Pauses the target with SIGSTOP. Healing resumes it."""
        return self.inject({"freeze": target})

    def migrate(self, step: dict[str, Any], *, timeout: float = 600) -> Fault:
        """Runs an admin operation, such as `{"migrate": ...}`, to its end. Raises `Failed` unless it completes."""
        fault = self.inject(step, lease=timeout)
        if not fault.migration:
            raise Error(f"{fault.id} was injected, but is not an admin operation; use `inject`")
        if fault.migration != events_pb2.MIGRATION_END_COMPLETED:
            raise Failed(f"{fault.id} did not complete: {events_pb2.MigrationEnd.Name(fault.migration)}")
        return fault

    def finish(self, *, read_back: _ReadBack | None = None, check: bool = True) -> results_pb2.RunEnded:
        """Heals, ends the load, calls `read_back`, removes the cluster and returns the `firedrill.v1.RunEnded`.

        Unless `check` is false, raises `Failed` or `Inconclusive` if the run did not pass, or `Error` if the harness failed.
        """
        if self.result is not None and read_back not in (None, self._read_back):
            raise Error("the run was finished without this `read_back`; pass it to `start_load` or to the first `finish`")
        if self.result is None:
            self._read_back = read_back or self._read_back
            try:
                read = self._settle(self._read_back)
            except Error as error:
                # A run that has ended by itself has a result already.
                if error.result is None:
                    raise
                read = None
            self.result = self._call("Finish", timeout=None, read_back=read)
            self._close()
        if check and self.result.verdict != results_pb2.VERDICT_PASS:
            raise self._error(self.result)
        return self.result

    def abort(self) -> None:
        """Heals and removes the cluster without a verdict, and waits until it is gone."""
        if not self._closed.is_set():
            self._close()
            self._call("AbortRun")
            for _ in self.events(after=2**63):
                pass

    def events(self, after: int = 0) -> Iterator[events_pb2.RunEvent]:
        """Yields each `firedrill.v1.RunEvent` after the sequence number `after`. Resumes if the connection breaks."""
        for reconnects in itertools.count():
            try:
                for event in self.controller.stream("WatchRun", run=self.id, after_sequence=after):
                    after = event.sequence
                    yield event
                return
            except ControllerError as error:
                if error.code != grpc.StatusCode.UNAVAILABLE or reconnects == RECONNECTS_MAX:
                    raise
                time.sleep(1)

    def artifacts(self) -> dict[str, int]:
        """Returns the size in bytes of each report, history and log by name, once the run has ended."""
        return {it.name: it.bytes for it in self._call("ListArtifacts").artifacts}

    def download(self, name: str, path: str | os.PathLike[str]) -> None:
        """Saves one of the `artifacts`, such as `report.html`, as the file `path`."""
        chunks = self.controller.stream("DownloadArtifact", run=self.id, name=name)
        # Fetched first, so that a wrong name leaves an existing file alone.
        first = list(itertools.islice(chunks, 1))
        with Path(path).open("wb") as file:
            file.writelines(chunk.data for chunk in itertools.chain(first, chunks))

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, raised: type[BaseException] | None, *_: object) -> None:
        try:
            if raised is None and not self._closed.is_set() and (self._has_load or self._has_writes):
                self.finish()
        finally:
            # If the controller is gone, so is the cluster.
            with contextlib.suppress(ControllerError):
                self.abort()

    @property
    def _has_writes(self):
        return self._load is None and self.id in self.controller._submitted

    def _settle(self, read_back):
        """Ends the load, and returns the `ReadBack` message or None."""
        _require_plain(read_back)
        if self._has_load:
            self.wait_steady()
        last_id = self._call("Settle", timeout=None).last_id
        if self._load:
            self._load.end(last_id)
        if read_back is None:
            return None
        # Taken first, because the read need not see a write that is acknowledged while it runs.
        late = self._load.acknowledged_late() if self._load else set()
        ids = read_back()
        if isinstance(ids, (str, bytes)):
            raise TypeError("`read_back` must return a list of ids, not one string")
        return {"ids": [int(it) for it in ids], "acknowledged_late": sorted(late)}

    def _call(self, method, **fields):
        try:
            return self.controller.call(method, run=self.id, **fields)
        except ControllerError as error:
            if error.reason != "RUN_ENDED":
                raise
        raise self._error(self.controller.call("GetRun", run=self.id).result)

    def _error(self, result):
        if result.verdict == results_pb2.VERDICT_FAIL:
            kind = Failed
        else:
            kind = Inconclusive if result.exit_code == EXIT_INCONCLUSIVE else Error
        return kind("\n".join([*(result.reasons or ["the run has ended"]), f"{self.dir}/report.html"]), result)

    def _submit(self, operations):
        self._call("SubmitOperations", operations=operations)

    def _read_clock(self):
        """Returns the round-trip time, and the offset from this machine's clock to the run's."""
        before = time.monotonic_ns()
        now = self._call("RenewLease").now_ns
        after = time.monotonic_ns()
        return after - before, now - (before + after) // 2

    def _now(self):
        return time.monotonic_ns() + self._clock_offset

    def _renew(self, interval):
        while not self._closed.wait(interval):
            try:
                self._call("RenewLease")
            except ControllerError:
                # The next attempt may still be in time.
                continue
            except (Error, ValueError):  # The run has ended, or the channel was closed.
                return

    def _close(self):
        self._closed.set()
        if self._load:
            self._load.cancel()


class Fault:
    """A fault that took effect, with its `id`, `targets` and `evidence`. As a context manager it heals at the end."""

    def __init__(self, cluster: Cluster, injected: controller_pb2.InjectResponse) -> None:
        self._cluster, self.id, self.targets = cluster, injected.fault, list(injected.targets)
        self.evidence, self.migration = injected.evidence, injected.migration

    def wait_recovered(self, timeout: float = 60) -> Recovery:
        """Waits until the load is back at its baseline, and returns the `Recovery`. The fault may still be active.

        Raises `NeverRecovered` after `timeout` seconds, or `Inconclusive` if there were too few operations to measure.
        The fault can also have a later effect. If the final metrics contradict the returned ones, `finish` raises `Inconclusive`.
        """
        status = self._cluster._call("WaitForRecovery", timeout=None, fault=self.id, timeout_ms=round(timeout * 1e3))
        recovery = Recovery(status.recovery)
        if not status.recovered:
            causes = {row.time_to_recover_ms.not_measured for row in recovery.rows}
            if results_pb2.NOT_MEASURED_UNRESOLVED in causes and results_pb2.NOT_MEASURED_NEVER not in causes:
                raise Inconclusive(
                    f"too few operations to measure the recovery from {self.id}; raise the rate or, if another fault "
                    "followed at once, wait for that one"
                )
            raise NeverRecovered(f"not recovered from {self.id} within {timeout} s: {recovery}")
        return recovery

    def recovery(self) -> Recovery:
        """Returns the final `Recovery` from this fault, with its stages. Call `Cluster.finish` first."""
        if self._cluster.result is None:
            raise Error("the stages are known only at the end; call `finish` on the cluster first")
        return Recovery(row for row in self._cluster.result.recovery if row.fault == self.id)

    def heal(self) -> None:
        """Heals the fault and waits for confirmation. Does nothing if it has ended."""
        try:
            self._cluster._call("Heal", timeout=None, fault=self.id)
        except ControllerError as error:
            if error.reason != "NO_SUCH_FAULT":
                raise

    def __enter__(self) -> Fault:
        return self

    def __exit__(self, *_: object) -> None:
        self.heal()


def _require_plain(*functions):
    if any(inspect.iscoroutinefunction(function) for function in functions):
        raise TypeError("firedrill cannot await a function; wrap it with `asyncio.run`")
