#!/usr/bin/env python3
"""Runs one cluster through a fault per minute, and prints the memory, descriptors and threads of the harness and its driver.

Usage: .ci/soak.py FIREDRILL OUT PRESET [MINUTES]

Each row has the medians of eight minutes. Memory is anonymous resident memory, without the program file, whose pages the kernel may drop.
The exit code is that of the run.
"""

import json
import subprocess
import sys
import time
from pathlib import Path
from statistics import median

FAULTS = [
    {"kill": "leader"},
    {"freeze": "any_follower"},
    {"isolate": {"target": "leader"}},
    {"stop": "any_follower"},
]
SAMPLE_INTERVAL_S = 5
ROW_S = 480


def scenario(preset, minutes):
    repeat = {"every": f"{len(FAULTS)}m", "times": minutes // len(FAULTS), "heal_after": "15s"}
    steps = [{"at": f"{minute}m", **fault, **repeat} for minute, fault in enumerate(FAULTS, 1)]
    header = {"version": 2, "name": "soak", "description": "A fault per minute.", "seed": 1}
    load = {"put": {"keys": 4, "size": "256B"}, "rate": "40/s", "probe": "10/s"}
    return {**header, "system": {"preset": preset}, "load": [load], "status_interval": "1s", "steps": steps}


def usage(pid):
    status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return int(status["RssAnon"].split()[0]) / 1024, len(list(Path(f"/proc/{pid}/fd").iterdir())), int(status["Threads"])


def driver_usage(pid):
    """Returns zeros if the client is built in."""
    children = subprocess.run(["pgrep", "--parent", str(pid), "firedrill-drive"], capture_output=True).stdout.split()
    return usage(int(children[0])) if children else (0, 0, 0)


def main(binary, out, preset, minutes="120"):
    Path(out).mkdir(parents=True)
    Path(out, "soak.yaml").write_text(json.dumps(scenario(preset, int(minutes))))
    with subprocess.Popen([binary, "run", f"{out}/soak.yaml", "--out", f"{out}/run"]) as run:
        began, rows, samples = time.monotonic(), 1, []
        print("| Minute | Harness MiB | Descriptors | Threads | Driver MiB | Descriptors | Threads |", flush=True)
        while run.poll() is None:
            time.sleep(SAMPLE_INTERVAL_S)
            try:
                samples.append(usage(run.pid) + driver_usage(run.pid))
            except (OSError, KeyError):
                # The run is starting or ending.
                continue
            if time.monotonic() - began >= rows * ROW_S:
                print(f"| {rows * ROW_S // 60} |", *(f"{round(median(column), 1):g} |" for column in zip(*samples)), flush=True)
                rows, samples = rows + 1, []
    sys.exit(run.returncode)


if __name__ == "__main__":
    main(*sys.argv[1:]) if len(sys.argv) > 3 else sys.exit(__doc__)
