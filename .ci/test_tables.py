"""Tests the script that fills the published tables."""

import json
import subprocess
from pathlib import Path

from tables import METRIC, measure

SCRIPT = Path(__file__).with_name("tables.py")
PAGE = """\
| | `outage` | `other` |
|---|---|---|
| `send[fault:1-kill].downtime` | old | old |
| `send.success` | old | old |

| | `outage` on `sim` |
|---|---|
| `send.downtime` | old |
"""


def fill(directory, downtimes, exit_code=0):
    """Returns the script's exit code and the page. The first run is one that its batch discarded."""
    for seed, downtime in enumerate([99_000, *downtimes]):
        row = {"system": "main", "class": "send", "group": "all", "fault": "1-kill", "downtime_ms": downtime, "bounds_ms": {"downtime_ms": 10 * seed}}
        run = {"scenario": "outage", "backend": "process", "seed": seed, "exit_code": exit_code}
        run |= {"recovery": [row | {"fault": "run", "downtime_ms": 0}, row], "budgets": [{"expr": "send.success >= 9%", "actual": 0.5}]}
        (directory / str(seed)).mkdir()
        (directory / f"{seed}/run.json").write_text(json.dumps(run))
    (directory / "0/discarded.txt").touch()
    page = directory / "page.md"
    page.write_text(PAGE)
    return subprocess.call([SCRIPT, "--runs", directory, page]), page.read_text()


def test_cell_has_the_median_the_range_and_the_runs_that_never_recovered(tmp_path):
    expected = PAGE.replace("downtime` | old | old", "downtime` | 2.50 s (1.00 to 9.00) ± 0.04, 1 never | old")
    assert fill(tmp_path, [9000, 1000, 2000, 3000, "never"]) == (0, expected.replace("success` | old", "success` | 50.0 %"))


def test_four_seeds_are_refused(tmp_path):
    assert fill(tmp_path, [1000] * 4) == (1, PAGE)


def test_inconclusive_runs_are_refused(tmp_path):
    assert fill(tmp_path, [1000] * 5, exit_code=5) == (1, PAGE)


def test_selectors_choose_the_system_and_the_group():
    places = [("main", "all"), ("db", "all"), ("main", "zone:a"), ("db", "zone:a")]
    rows = [{"system": system, "class": "put", "group": group, "fault": "run", "downtime_ms": n} for n, (system, group) in enumerate(places)]
    names = ["put.downtime", "put[system:db].downtime", "put[zone:a].downtime", "put[system:db,zone:a].downtime"]
    assert [measure({"recovery": rows}, METRIC.fullmatch(name))[0] for name in names] == [0, 1, 2, 3]
