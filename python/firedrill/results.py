"""Recovery metrics that tests can compare with numbers."""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass

from .v1 import results_pb2
from .v1.results_pb2 import NOT_MEASURED_NEVER, NOT_MEASURED_NOT_APPLICABLE


class Time:
    """A measured time, of which the true value is between `low` and `high` seconds.

    A comparison with a number is true only if it holds for the whole interval. Both ends are infinite if the event
    never occurred, and NaN if it could not be measured, which makes every comparison false.
    """

    def __init__(self, low: float, high: float) -> None:
        self.low, self.high = low, high

    @classmethod
    def longest(cls, measurements: Iterable[results_pb2.Measurement]) -> Time:
        """Returns the maximum of some `firedrill.v1.Measurement`s in milliseconds, apart from those that do not apply."""
        applicable = [it for it in measurements if it.not_measured != NOT_MEASURED_NOT_APPLICABLE]
        if any(it.not_measured == NOT_MEASURED_NEVER for it in applicable):
            return cls(math.inf, math.inf)
        if not applicable or not all(it.HasField("measured") for it in applicable):
            return cls(math.nan, math.nan)
        intervals = [it.measured for it in applicable]
        low = max(max(it.value - it.bound, 0) for it in intervals)
        return cls(low / 1e3, max(it.value + it.bound for it in intervals) / 1e3)

    def __lt__(self, seconds: float) -> bool:
        return self.high < seconds

    def __le__(self, seconds: float) -> bool:
        return self.high <= seconds

    def __gt__(self, seconds: float) -> bool:
        return self.low > seconds

    def __ge__(self, seconds: float) -> bool:
        return self.low >= seconds

    def __repr__(self) -> str:
        if math.isnan(self.low):
            return "<not measured>"
        return "<never>" if math.isinf(self.low) else f"<{self.low:.3f} to {self.high:.3f} s>"


@dataclass(frozen=True)
class Stage:
    """One part of a recovery: its `kind`, such as "election", its `length`, and the `evidence` that ends it."""

    kind: str
    length: Time
    evidence: str


class Recovery:
    """The effect of one fault on clients. Each `Time` is the maximum over the operation classes.

    `rows` holds a `firedrill.v1.Recovery` for each class, with further metrics. `stages` is a list of `Stage`: the
    consecutive parts of `time_to_recover`. It is empty until the cluster has finished; see `Fault.recovery`.
    """

    def __init__(self, rows: Iterable[results_pb2.Recovery]) -> None:
        self.rows = list(rows)
        self.time_to_impact = Time.longest(row.time_to_impact_ms for row in self.rows)
        self.failover = Time.longest(row.failover_ms for row in self.rows)
        self.time_to_first_success = Time.longest(row.time_to_first_success_ms for row in self.rows)
        self.time_to_recover = Time.longest(row.time_to_recover_ms for row in self.rows)
        self.worst_gap = Time.longest(row.worst_gap_ms for row in self.rows)
        self.downtime = Time.longest(row.downtime_ms for row in self.rows)
        staged = (row.stages for row in self.rows if row.stages)
        longest: Iterable[results_pb2.Stage] = max(staged, key=lambda stages: stages[-1].to_ms, default=[])
        self.stages = [Stage(it.kind, Time.longest([it.length_ms]), it.evidence) for it in longest]

    def __repr__(self) -> str:
        return ", ".join(f"{name} {time}" for name, time in vars(self).items() if isinstance(time, Time))
