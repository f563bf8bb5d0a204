#!/usr/bin/env python3
"""Measures the memory per session of firedrill and of `firedrill-driver mqtt`, on Mosquitto.

Usage: sessions.py FIREDRILL [USERS]   mosquitto and firedrill-driver must be on PATH. USERS defaults to 10,000.
"""

import contextlib
import json
import pathlib
import re
import subprocess
import sys
import tempfile
import time

FEW = 100


def peaks(firedrill, users, directory):
    """Returns the peak resident KiB of firedrill and of the driver, and the most sockets that the driver had."""
    pid_file, scenario = directory / f"{users}.pid", directory / "sessions.yaml"
    # On the nodes' network no relay is needed, which would take two of firedrill's file descriptors per session.
    driver = ["sh", "-c", 'echo $$ >"$0"; exec firedrill-driver mqtt --keepalive 60', str(pid_file)]
    scenario.write_text(json.dumps({
        "version": 2, "name": "sessions", "description": "Every session sends and receives.",
        "system": {"preset": "mosquitto", "driver": driver, "driver_network": "nodes", "listens": {"client": 1883}},
        "load": [{"send": {"users": users}, "rate": "1000/s", "probe": "20/s"}],
        "steady_state": {"for": "10s"},
    }))
    run, highest = subprocess.Popen([firedrill, "run", scenario, "--out", directory / str(users)], stdout=sys.stderr), [0, 0, 0]
    while run.poll() is None:
        # The driver starts later and ends earlier.
        with contextlib.suppress(OSError, TypeError, ValueError):
            processes = [pathlib.Path(f"/proc/{pid}") for pid in (run.pid, int(pid_file.read_text()))]
            memory = [int(re.search(r"VmHWM:\s*(\d+)", (it / "status").read_text())[1]) for it in processes]
            sockets = int(re.search(r"TCP: inuse (\d+)", (processes[1] / "net/sockstat").read_text())[1])
            highest = list(map(max, highest, [*memory, sockets]))
        time.sleep(0.2)
    if run.returncode or highest[2] < users:
        sys.exit(f"the run with {users} users exited with {run.returncode}, and had {highest[2]} sockets")
    return highest


def main(firedrill, users=10_000):
    with tempfile.TemporaryDirectory() as directory:
        few, many = (peaks(firedrill, count, pathlib.Path(directory)) for count in (FEW, int(users)))
    print(f"| Process | MiB with {FEW} sessions | MiB with {int(users):,} | KiB per session |\n|---|---:|---:|---:|")
    for name, low, high in zip(["firedrill", "Driver"], few, many):
        print(f"| {name} | {low / 1024:.0f} | {high / 1024:.0f} | {(high - low) / (int(users) - FEW):.1f} |")


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    main(*sys.argv[1:])
