#!/usr/bin/env python3
"""Runs scenarios and fails unless each ends as its `expect` section says.

A scenario must end with `expect.exit` (0 by default) and violate every check in `expect.violates`, each with a
counterexample. A run is retried alone, at most twice, and with a RETRY line, in two cases only: it is inconclusive
and names the host as the cause, or its scenario is listed with --asynchronous and the kill came before a replication.
"""

import argparse
import json
import pathlib
import re
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

INCONCLUSIVE = 5
VIOLATION = 7
ATTEMPTS = 3
# How close to a kill an asynchronous system may have acknowledged a write that it then loses. The acknowledgement may
# arrive after the kill.
REPLICATION_LAG_MS = 50


def run_json(directory):
    return json.loads((directory / "run.json").read_text())


def problems(expect, code, directory):
    """Yields each way in which a finished run differs from `expect`."""
    wanted = expect.get("exit") or 0
    if code != wanted:
        yield f"exit {code}, expected {wanted}"
        return
    checks = run_json(directory)["checks"]
    violated = {check["name"] for check in checks if check["verdict"] == "fail" and check["counterexample"]}
    for name in expect["violates"]:
        if name not in violated:
            yield f"check {name} found no counterexample"


def lost_only_its_last_write(result):
    """Returns whether the only problem of a run is one lost write, which was acknowledged as the first fault began."""
    lost = next(check for check in result["checks"] if check["name"] == "lost-acked")
    acknowledged = re.search(r"acknowledged ([0-9.]+) s", lost["counterexample"] or "")
    if not acknowledged or lost["violations"] > 1 or len(result["reasons"]) > 1:
        return False
    return abs(float(acknowledged[1]) * 1000 - result["faults"][0]["effective_ms"]) <= REPLICATION_LAG_MS


def may_retry(args, scenario, code, directory):
    if code == INCONCLUSIVE:
        return run_json(directory)["blames_host"]
    return code == VIOLATION and scenario in args.asynchronous and lost_only_its_last_write(run_json(directory))


def run(args, scenario, attempt):
    """Runs one scenario and returns "ok", "RETRY" or "FAILED". A retried run's directory gets a suffix."""
    common = [scenario, "--backend", args.backend] + (["--seed", args.seed] if args.seed else [])
    common += ["--profile", args.profile] if args.profile else []
    plan = json.loads(subprocess.check_output([args.firedrill, "plan", "--format", "json", *common]))
    directory = args.out / scenario.stem
    # SIGINT first, so that a run that is too slow still cleans up.
    limit = ["timeout", "--foreground", "--signal=INT", "--kill-after=30", args.timeout]
    began = time.monotonic()
    done = subprocess.run([*limit, args.firedrill, "run", *common, "--out", directory],
                          stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    wrong = list(problems(plan["expect"], done.returncode, directory))
    # Node data is large, and the directory may be in memory.
    shutil.rmtree(directory / "systems", ignore_errors=True)
    result = "FAILED" if wrong else "ok"
    if wrong and attempt < ATTEMPTS and may_retry(args, scenario, done.returncode, directory):
        result = "RETRY"
        directory.rename(f"{directory}.{attempt}")
    details = f": {'; '.join(wrong)}\n{done.stdout}" if wrong else ""
    print(f"{result} {scenario} ({time.monotonic() - began:.0f} s, attempt {attempt}){details}", flush=True)
    return result


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("firedrill", help="the binary")
    parser.add_argument("out", type=pathlib.Path, help="gets one run directory per scenario")
    parser.add_argument("scenarios", type=pathlib.Path, nargs="+")
    parser.add_argument("--backend", default="process")
    parser.add_argument("--seed")
    parser.add_argument("--profile")
    parser.add_argument("--asynchronous", type=pathlib.Path, action="append", default=[], metavar="SCENARIO",
                        help="its system acknowledges a write before a replica has it, so a kill may lose that write")
    parser.add_argument("--jobs", type=int, default=1, help="first attempts that run at once")
    parser.add_argument("--timeout", default="120", help="seconds per attempt; exceeding it shows as exit 124")
    args = parser.parse_intermixed_args()

    with ThreadPoolExecutor(args.jobs) as pool:
        results = dict(zip(args.scenarios, pool.map(lambda scenario: run(args, scenario, 1), args.scenarios)))
    for attempt in range(2, ATTEMPTS + 1):
        for scenario, result in results.items():
            if result == "RETRY":
                results[scenario] = run(args, scenario, attempt)
    failed = sum(result != "ok" for result in results.values())
    print(f"scenarios: {len(results) - failed} passed, {failed} failed")
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
