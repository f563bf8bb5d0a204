"""Tests which runs of the results page may be repeated."""

import sys
from pathlib import Path

import pytest

sys.path.append(str(Path(__file__).resolve().parents[1] / "scenarios/systems"))
from results_page import disturbance  # noqa: E402


@pytest.mark.parametrize(
    ("exit_code", "blames_host", "usual_exit", "why"),
    [(5, True, 0, "inconclusive"), (5, False, 0, None), (0, False, 0, "slow"), (7, False, 0, None), (7, False, 7, "slow")],
)
def test_only_a_run_that_the_host_disturbed_is_repeated(exit_code, blames_host, usual_exit, why):
    assert disturbance({"exit_code": exit_code, "blames_host": blames_host, "host_was_slow": True}, usual_exit) == why
