#!/usr/bin/env python3
"""Fills the tables of measurements in Markdown pages from run directories.

The headings of a cell's row and column must name, in backticks, a scenario and a metric as a budget would write it, such as
`send[system:w].downtime`. They may also name the backend `sim`. The cell gets the median and range over that scenario's runs,
and the largest error bound. A cell whose scenario has no runs stays as it is.
"""

import argparse
import collections
import json
import pathlib
import re
import sys

sys.dont_write_bytecode = True
sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "scenarios/systems"))
from results_page import spread  # noqa: E402

METRIC = re.compile(r"(?P<class>\w+)(?:\[(?P<selectors>[^]]+)\])?\.(?P<name>\w+)")
RATIOS = {"success", "users_within_slo", "second_dip", "goodput"}
COUNTS = {"relapses", "lost_user_seconds"}
RUNS_MIN = 5


def read_runs(directories):
    """Returns the runs that their batches counted, by scenario and backend."""
    runs = collections.defaultdict(list)
    for path in (path for directory in directories for path in sorted(directory.rglob("run.json"))):
        if not path.with_name("discarded.txt").exists():
            run = json.loads(path.read_text())
            runs[run["scenario"], run["backend"]].append(run | {"path": path})
    return runs


def measure(run, metric):
    """Returns the value and its error bound, from the recovery table or else from a budget on `metric`."""
    selectors = dict(selector.split(":") for selector in (metric["selectors"] or "").split(",") if selector)
    place = {"class": metric["class"], "fault": selectors.pop("fault", "run"), "system": selectors.pop("system", "main")}
    place["group"] = ",".join(map(":".join, selectors.items())) or "all"
    for row in (row for row in run["recovery"] if place.items() <= row.items()):
        for key in (metric["name"] + suffix for suffix in ("", "_ms", "_after_heal_ms")):
            if row.get(key) is not None:
                return row[key], (row.get("bounds", {}) | row.get("bounds_ms", {})).get(key, 0)
    for budget in run["budgets"]:
        if budget["expr"].split()[0] == metric[0] and budget["actual"] is not None:
            return budget["actual"], 0
    sys.exit(f"{run['path']} has no value for {metric[0]}")


def summarise(runs, metric):
    for run in runs:
        if run["exit_code"] != 0:
            sys.exit(f"{run['path']} has exit code {run['exit_code']}; the tables describe runs that passed")
    if (seeds := len({run["seed"] for run in runs})) < RUNS_MIN:
        sys.exit(f"{runs[0]['scenario']} has {seeds} seeds; run it with --repeat {RUNS_MIN}")
    scale, decimals, unit = (100, 1, " %") if metric["name"] in RATIOS else (1, 0, "") if metric["name"] in COUNTS else (0.001, 2, " s")
    return spread([measure(run, metric) for run in runs], scale, decimals, unit)


def fill(page, runs):
    """Returns the text of `page` with new cells."""
    lines, headings = [], None
    for line in page.split("\n"):
        cells = [cell.strip() for cell in line.split("|")[1:-1]] if line.startswith("|") else None
        headings = cells and (headings or cells)
        if cells is not headings:
            for column, heading in enumerate(headings[1:], 1):
                names = re.findall(r"`([^`]+)`", f"{cells[0]} {heading}")
                metric = next(filter(None, map(METRIC.fullmatch, names)), None)
                own = [run for name in names for run in runs.get((name, "sim" if "sim" in names else "process"), [])]
                if metric and own:
                    cells[column] = summarise(own, metric)
                    line = f"| {' | '.join(cells)} |"
        lines.append(line)
    return "\n".join(lines)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=pathlib.Path, action="append", required=True, metavar="DIR", help="the --out directory of a batch")
    parser.add_argument("pages", type=pathlib.Path, nargs="+")
    args = parser.parse_args()
    runs = read_runs(args.runs)
    if not runs:
        parser.error(f"there is no run.json below {', '.join(map(str, args.runs))}")
    # No page is written until all are known to be complete.
    for page, text in [(page, fill(page.read_text(), runs)) for page in args.pages]:
        page.write_text(text)


if __name__ == "__main__":
    main()
