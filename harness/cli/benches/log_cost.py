#!/usr/bin/env python3
"""Measures the processor time that the harness spends on the nodes' logs.

Usage: log_cost.py FIREDRILL SCENARIO SERVER [PAIRS]

Runs SCENARIO in turns with the output of the program SERVER kept and discarded. Prints the processor time of the harness per
second of each run, and the share of the thread that follows the logs.
"""

import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path


def measure(command, env=None):
    """Returns the processor seconds of the process without its children, and those of its thread `logs`."""
    process, logs = subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL), 0
    # A process that has not been reaped still shows its times.
    while not os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT | os.WNOHANG):
        for task in Path(f"/proc/{process.pid}/task").iterdir():
            try:
                if (task / "comm").read_text() == "logs\n":
                    logs = int((task / "schedstat").read_text().split()[0]) / 1e9
            except OSError:
                pass  # The thread has ended.
        time.sleep(0.2)
    fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
    process.wait()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK"), logs


def run(firedrill, scenario, server, redirection):
    with tempfile.TemporaryDirectory() as directory:
        directory = Path(directory)
        (directory / server).write_text(f'#!/bin/sh\nexec "{shutil.which(server)}" "$@" {redirection}\n')
        (directory / server).chmod(0o755)
        env = {**os.environ, "PATH": f"{directory}:{os.environ['PATH']}"}
        harness, logs = measure([firedrill, "run", scenario, "--out", directory / "run"], env)
        result = json.loads((directory / "run/run.json").read_text())
        size = sum(it.stat().st_size for it in directory.glob("run/logs/*/*.log"))
        processors = harness / result["duration_ms"] * 1e3
        print(f"{result['verdict']}: {size // 1000} kB of logs; {processors:.4f} processors, {logs / harness:.1%} in the thread", flush=True)
        return processors


if __name__ == "__main__":
    pairs = range(int(sys.argv[4]) if len(sys.argv) > 4 else 3)
    ratios = [run(*sys.argv[1:4], "") / run(*sys.argv[1:4], ">/dev/null 2>&1") for _ in pairs]
    print(f"with logs / without: median {statistics.median(ratios):.2f}, from {min(ratios):.2f} to {max(ratios):.2f}")
