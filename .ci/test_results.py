"""Tests how the results page reads the batches of results.py."""

import json
import sys
from pathlib import Path
from types import SimpleNamespace

sys.path.append(str(Path(__file__).resolve().parents[1] / "scenarios/systems"))
from results_page import agrees, columns, read_batch  # noqa: E402


def write_run(directory, exit_code, gap_ms):
    row = {"fault": "run", "class": "put", "group": "all", "time_to_recover_ms": gap_ms, "worst_gap_ms": gap_ms}
    loss = {"lost": 0, "acknowledged": 10, "unverified": 0}
    run = {"exit_code": exit_code, "checks": [], "host_was_slow": False, "recovery": [row], "data_loss": loss}
    directory.mkdir(parents=True)
    (directory / "run.json").write_text(json.dumps(run))


def write_batch(cell, stopped=None):
    """Writes a pass, an attempt that was repeated, and a run that `--timeout` ended although its run.json says 0."""
    for name, exit_code, gap_ms in [("1", 5, 9000), ("1-2", 0, 2000), ("2", 0, 7000)]:
        write_run(cell / "batch" / name, exit_code, gap_ms)
    (cell / "batch/1/discarded.txt").touch()
    runs = [{"dir": str(cell / "batch" / name), "exit_code": code} for name, code in [("1-2", 0), ("2", 5), ("no-run-json", 1)]]
    (cell / "batch/summary.json").write_text(json.dumps({"runs": runs, "stopped": stopped}))
    (cell / "version").write_text("1.0")


def test_a_row_has_the_times_only_of_runs_that_the_batch_gave_a_verdict(tmp_path):
    write_batch(tmp_path)
    batch = read_batch(tmp_path)
    row = columns(SimpleNamespace(section="faults"), batch.runs, batch.repeated)
    assert row == ["2.00", "2.00", "0 of 10", "1 pass; 1 inconclusive; 1 error (after 1 inconclusive)"]


def test_an_interrupted_batch_gives_no_row(tmp_path):
    write_batch(tmp_path, stopped="interrupted")
    assert read_batch(tmp_path).runs == []


def test_the_other_client_is_compared_with_the_first_success_after_the_fault():
    rows = [{"fault": fault, "time_to_first_success_ms": gap} for fault, gap in [("1-exec", 0), ("2-kill", 1000)]]
    rows = [row | {"class": "put", "group": "all", "bounds_ms": {"time_to_first_success_ms": 50}} for row in rows]
    run = {"faults": [{"id": "1-exec", "kind": "exec"}, {"id": "2-kill", "kind": "kill"}], "recovery": rows}
    assert [agrees(run | {"independent": {"gap_ms": gap, "bound_ms": 100}}) for gap in (0, 1150, 1151)] == [False, True, False]
