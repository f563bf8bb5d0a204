"""Tests which violation CI retries. A retry for any other reason would hide lost data."""

import pytest

from lost_last_write import lost_only_its_last_write


@pytest.mark.parametrize(
    ("acknowledged", "violations", "reasons", "is_retried"),
    [("4.980", 1, 1, True), ("5.010", 1, 1, True), ("4.900", 1, 1, False), ("5.100", 1, 1, False),
     ("4.980", 2, 1, False), ("4.980", 1, 2, False), (None, 0, 1, False)],
)
def test_only_one_write_at_the_kill_is_retried(acknowledged, violations, reasons, is_retried):
    counterexample = acknowledged and f"item 7 (acknowledged {acknowledged} s) is not in the complete read of k1 at 5.000 s"
    result = {
        "checks": [{"name": "lost-acked", "violations": violations, "counterexample": counterexample}],
        "reasons": ["a check is violated"] * reasons,
        "faults": [{"effective_ms": 5000}],
    }
    assert lost_only_its_last_write(result) == is_retried
