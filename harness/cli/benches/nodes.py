#!/usr/bin/env python3
"""Measures start-up and the time to confirm a partition against the number of nodes. It needs namespaces and nginx.

Usage: nodes.py FIREDRILL [COUNT]...
"""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

NGINX = """daemon off; master_process off; pid nginx.pid; events {{}}
http {{ access_log off; client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
server {{ listen 8080; location / {{ return 200 ok; }} }} }}"""


def measure(firedrill, count, directory):
    """Returns the run's verdict, its start-up in seconds, and the milliseconds to confirm the partition and its heal."""
    scenario = {
        "version": 2,
        "name": "nodes",
        "description": "Half of the nodes are cut off from the others and from the clients.",
        "system": {
            "kind": "command",
            "nodes": count,
            "listens": {"client": 8080},
            "init": ["sh", "-c", f"echo '{NGINX}' > nginx.conf"],
            "command": ["unshare", "--map-user=65534", "nginx", "-e", "stderr", "-p", "{dir}", "-c", "nginx.conf"],
            "ready": {"tcp": "client"},
            "client": "http",
        },
        "load": [{"request": {"sessions": count}, "rate": "500/s"}],
        "steps": [{"at": "0s", "partition": {"groups": [{"random": count // 2}, "all"], "plane": "all"}, "heal_after": "3s"}],
    }
    file, out = directory / "nodes.yaml", directory / str(count)
    file.write_text(json.dumps(scenario))
    run = subprocess.run([firedrill, "run", file, "--out", out], capture_output=True, text=True, timeout=600)
    if run.returncode:
        print(run.stdout, run.stderr, file=sys.stderr)
    history = subprocess.run([firedrill, "history", out], capture_output=True, text=True, check=True).stdout
    events = [json.loads(line) for line in history.splitlines() if '"phase"' in line or '"fault"' in line]
    phases = {it["phase"]: it["at"] for it in reversed(events) if it.get("type") == "phase"}
    changes = {it["change"]["change"]: it["at"] for it in events if it.get("type") == "fault"}
    confirm, heal = changes["installed"] - changes["requested"], changes["healed"] - changes["heal_requested"]
    return json.loads((out / "run.json").read_text())["verdict"], phases["warm_up"] / 1e9, confirm / 1e6, heal / 1e6


if __name__ == "__main__":
    print("| Nodes | Verdict | Start-up | Partition confirmed | Heal confirmed |\n|--:|---|--:|--:|--:|")
    with tempfile.TemporaryDirectory() as directory:
        for count in map(int, sys.argv[2:] or [5, 15, 50, 100]):
            print("| %d | %s | %.1f s | %.0f ms | %.0f ms |" % (count, *measure(sys.argv[1], count, Path(directory))), flush=True)
