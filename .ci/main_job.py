#!/usr/bin/env python3
"""Checks a run of the README's scenario against the README's claims. Usage: main_job.py RUN_DIRECTORY

The exit code is not enough, because a run with little load or few faults can pass too.
"""

import json
import pathlib
import sys

FAULTS_MIN = 5
FLAP_MS = 60_000
SENDS_MIN = 10_000
BOUND_SHARE_MAX = 0.05
KEPT = ["lost-acked", "duplicate-stored", "duplicate-delivered", "retry-duplicate",
        "divergent-order", "sender-reorder", "causal-reorder"]
METRICS = ["time_to_first_success_ms", "time_to_recover_ms", "time_to_first_success_after_heal_ms", "time_to_recover_after_heal_ms", "worst_gap_ms"]


def problems(run):
    """Yields each claim that `run` does not meet."""
    if (run["exit_code"], run["verdict"]) != (0, "pass"):
        yield f"exit code {run['exit_code']}, verdict {run['verdict']}: {run['reasons']}"
    proven = [fault for fault in run["faults"] if fault["outcome"] == "installed" and fault["evidence"]]
    if len(proven) < FAULTS_MIN:
        yield f"{len(proven)} faults with evidence, {FAULTS_MIN} or more are required"
    checks = {check["name"]: check for check in run["checks"]}
    for name in KEPT:
        check = checks.get(name, {})
        if check.get("verdict") != "pass" or not check.get("assertions"):
            yield f"check {name} was not exercised or did not pass: {check}"
    for kind in ["send", "deliver"]:
        rows = [row for row in run["recovery"] if (row["fault"], row["class"], row["group"]) == ("run", kind, "all")]
        if len(rows) != 1 or not isinstance(rows[0]["bound_ms"], (int, float)):
            yield f"no bounded recovery of {kind}: {rows}"
            continue
        for metric in METRICS:
            if not isinstance(rows[0][metric], (int, float)):
                yield f"{kind}.{metric} is not a number: {rows[0][metric]}"
        steady, downtime = rows[0]["time_to_recover_ms"], rows[0]["downtime_ms"]
        if not isinstance(steady, (int, float)) or steady + rows[0]["bounds_ms"]["time_to_recover_ms"] < FLAP_MS:
            yield f"{kind}.time_to_recover is {steady}, but the flap lasts {FLAP_MS} ms"
        # On processes, the bounds include the host's delays.
        for metric in ["time_to_recover_ms", "downtime_ms"] if run["backend"] == "sim" else []:
            if rows[0]["bounds_ms"][metric] > BOUND_SHARE_MAX * rows[0][metric]:
                yield f"{kind}.{metric} is {rows[0][metric]} ± {rows[0]['bounds_ms'][metric]}, which is too wide"
        # On a slow host, delivery latency can stay above its baseline from one burst to the next.
        if kind == "send" and (not isinstance(downtime, (int, float)) or not FLAP_MS / 2 < downtime < FLAP_MS):
            yield f"{kind}.downtime is {downtime}, but the network is cut for 60 % of {FLAP_MS} ms"
    loss = run["data_loss"]
    if not loss or loss["lost"] or loss["unverified"]:
        yield f"acknowledged writes were lost or not checked: {loss}"
    load = run["load"]
    if load["ok"] <= SENDS_MIN:
        yield f"{load['ok']} sends acknowledged, more than {SENDS_MIN} are required"


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    file = pathlib.Path(sys.argv[1]) / "run.json"
    run = json.loads(file.read_text())
    wrong = list(problems(run))
    lag = run["load"]["lag_p99_ms"]
    print(f"main job: the generator lagged by {lag} ms at p99")
    for what in wrong:
        print(f"main job: {what}")
    if wrong:
        sys.exit(1)
    print(f"main job: as it must be ({file})")


if __name__ == "__main__":
    main()
