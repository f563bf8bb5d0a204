#!/usr/bin/env python3
"""Kills the harness with SIGKILL at seeded times and checks that nothing is left two seconds later.

Usage: .ci/kill_harness.py FIREDRILL [KILLS] [SEED]

The nodes daemonise, change their user if they can, clear their environment and hold shared memory. The kills fall
during startup, a freeze, a restart and teardown. With FIREDRILL_ISOLATION=proxy, shared memory is not checked, because
only namespaces remove it.
"""

import json
import os
import random
import subprocess
import sys
import tempfile
import time
from pathlib import Path

NODE = """
import ctypes, os, socket, sys
tag, host, port, shared = sys.argv[1], *sys.argv[2].split(":"), sys.argv[3] == "True"
if os.fork():
    sys.exit()
os.setsid()
if shared:
    ctypes.CDLL(None).shmget(0, int(tag.split("-")[-1]), 0o1600)
    open(f"/dev/shm/{tag}", "w").close()
if not os.fork():
    if os.geteuid() == 0:
        os.setuid(65534)
    os.execve("/bin/sleep", [tag, "60"], dict())
with socket.create_server((host, int(port))) as server:
    while True:
        with server.accept()[0] as client:
            client.recv(1) and client.send(b"!")
"""
# About as long as the whole run.
LATEST_KILL_S = 1.5


def scenario(tag, shared):
    return {
        "version": 2,
        "name": "kill-harness",
        "description": "Nodes that daemonise are frozen and restarted.",
        "system": {
            "kind": "command",
            "nodes": 2,
            "command": [sys.executable, "-Sc", NODE.replace("{", "{{").replace("}", "}}"), tag, "{listen:client}", str(shared)],
            "ready": {"tcp": "client"},
            "client": "tcp",
        },
        "load": [{"request": {"send": "?"}, "rate": "100/s", "timeout": "100ms"}],
        "steady_state": {"for": "200ms", "timeout": "5s"},
        "steps": [
            {"at": "0s", "freeze": {"node": "n1"}, "heal_after": "400ms"},
            {"at": "100ms", "kill": {"node": "n2"}, "heal_after": "100ms"},
        ],
        "settle": {"stable_for": "200ms", "timeout": "1s"},
    }


def read(path):
    try:
        return path.read_bytes()
    except OSError:
        return b""


def leftovers(tag):
    """Returns the run's processes, including firedrill's helpers, and its shared memory."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        command = read(process / "cmdline")
        if tag.encode() in command + read(process / "environ"):
            found.append(f"process {process.name} {command[:30]}")
    size = tag.split("-")[-1]
    found += [f"segment {line}" for line in Path("/proc/sysvipc/shm").read_text().splitlines() if line.split()[3] == size]
    return found + [str(path) for path in Path("/dev/shm").glob(tag)]


def main(binary, kills="200", seed="1"):
    rng, slowest, with_nodes = random.Random(int(seed)), 0.0, 0
    tag = f"kill-harness-{100_000 + os.getpid()}"
    with tempfile.TemporaryDirectory() as work:
        file = Path(work, "scenario.yaml")
        file.write_text(json.dumps(scenario(tag, os.environ.get("FIREDRILL_ISOLATION") != "proxy")))
        for kill in range(1, int(kills) + 1):
            after = rng.uniform(0, LATEST_KILL_S)
            # A state directory of its own keeps the next run from cleaning up after this one.
            env = dict(os.environ, KILL_HARNESS=tag, XDG_STATE_HOME=f"{work}/state{kill}")
            command = [binary, "run", file, "--out", f"{work}/run{kill}"]
            harness = subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            time.sleep(after)
            with_nodes += any(f"b'{tag}" in item for item in leftovers(tag))
            harness.kill()
            harness.wait()
            killed = time.monotonic()
            while (left := leftovers(tag)) and time.monotonic() < killed + 2:
                time.sleep(0.01)
            if left:
                sys.exit(f"kill {kill}, after {after:.3f} s, left: {left}")
            slowest = max(slowest, time.monotonic() - killed)
            if kill % 20 == 0:
                print(f"{kill} of {kills}", flush=True)
    print(f"{kills} kills, {with_nodes} with daemons running: nothing was left after {slowest:.2f} s")
    if with_nodes == 0:
        sys.exit("no kill found a daemon running, so nothing was tested")


if __name__ == "__main__":
    main(*sys.argv[1:]) if len(sys.argv) > 1 else sys.exit(__doc__)
