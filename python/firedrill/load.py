"""Runs the test's own function as operations, and reports their outcomes."""

import inspect
import threading
import time

from .errors import Error, Rejected
from .v1.cluster_pb2 import OUTCOME_FAILED, OUTCOME_OK, OUTCOME_UNKNOWN, Operation

IN_FLIGHT_MAX = 1000
SUBMIT_INTERVAL = 0.1
BATCH_MAX = 5000


def perform(function, operation_id, now):
    """Calls `function` and returns its `Operation`. `now` reads the run's clock."""
    sent, outcome, error = now(), OUTCOME_OK, ""
    try:
        result = function(operation_id)
        if hasattr(result, "add_done_callback") and not inspect.isawaitable(result):
            result = result.result()
        # Neither shows that anything was acknowledged.
        if inspect.isawaitable(result) or inspect.isgenerator(result):
            outcome, error = OUTCOME_UNKNOWN, "the function returned before doing its work"
        elif result is False:
            outcome, error = OUTCOME_UNKNOWN, "returned False"
    except Exception as raised:
        outcome, error = OUTCOME_FAILED if isinstance(raised, Rejected) else OUTCOME_UNKNOWN, type(raised).__name__
    return Operation(id=operation_id, outcome=outcome, sent_ns=sent, done_ns=now(), error=error[:50])


class Load:
    """Calls `function` on the controller's schedule, each time in a new thread, so that a slow call delays no other."""

    def __init__(self, function, schedule, timeout, now, submit):
        self._function, self._schedule, self._now, self._submit = function, schedule, now, submit
        self._timeout_ns = round(timeout * 1e9)
        self._lock = threading.Lock()
        # Send times by id, until the outcome is known or the timeout has passed.
        self._open = {}
        self._ended = []
        self._late = set()
        self._threads = threading.BoundedSemaphore(IN_FLIGHT_MAX)
        self._last_id, self._cancelled, self._error = None, False, None
        self._sender = threading.Thread(target=self._send, daemon=True)
        self._reporter = threading.Thread(target=self._report, daemon=True)
        self._sender.start()
        self._reporter.start()

    def end(self, last_id):
        """Returns once the operations up to `last_id`, and any others that were sent, have been submitted."""
        self._last_id = last_id
        self._reporter.join()
        if self._error:
            raise self._error

    def acknowledged_late(self):
        """Returns the ids that were acknowledged after they had timed out, and so were submitted as unknown."""
        with self._lock:
            return set(self._late)

    def cancel(self):
        self._cancelled = True

    def _send(self):
        operation_id = 1
        while not self._cancelled and (self._last_id is None or operation_id <= self._last_id):
            due = self._schedule.first_ns + (operation_id - 1) * self._schedule.interval_ns
            time.sleep(max(due - self._now(), 0) / 1e9)
            # An operation skipped at the limit is never submitted, which makes the run inconclusive.
            if self._threads.acquire(blocking=False):
                with self._lock:
                    self._open[operation_id] = self._now()
                threading.Thread(target=self._perform, args=(operation_id,), daemon=True).start()
            operation_id += 1

    def _perform(self, operation_id):
        try:
            operation = perform(self._function, operation_id, self._now)
        finally:
            self._threads.release()
        with self._lock:
            if self._open.pop(operation_id, None) is not None:
                self._ended.append(operation)
            elif operation.outcome == OUTCOME_OK:
                self._late.add(operation_id)

    def _report(self):
        is_last = False
        while not is_last and not self._cancelled:
            time.sleep(SUBMIT_INTERVAL)
            is_sending = self._sender.is_alive()
            with self._lock:
                self._time_out(self._now())
                ended, self._ended = self._ended, []
                is_last = not is_sending and not self._open
            try:
                for start in range(0, len(ended), BATCH_MAX):
                    self._submit(ended[start : start + BATCH_MAX])
            except (Error, ValueError) as error:  # ValueError: the channel was closed.
                self._error, self._cancelled = error, True

    def _time_out(self, now):
        for operation_id, sent in list(self._open.items()):
            if now - sent > self._timeout_ns:
                del self._open[operation_id]
                times = {"sent_ns": sent, "done_ns": sent + self._timeout_ns}
                self._ended.append(Operation(id=operation_id, outcome=OUTCOME_UNKNOWN, error="deadline", **times))
