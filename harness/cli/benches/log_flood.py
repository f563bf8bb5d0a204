#!/usr/bin/env python3
"""Compares a run whose nodes each write 20,000 log lines a second with one whose nodes write none.

Usage: log_flood.py FIREDRILL [PAIRS]

Prints how many lines a second the nodes managed, their longest write, the lag of the load, and the harness's processors.
"""

import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path

NODE = """
import http.server, os, sys, threading, time
def flood(per_tick):
    began, lines, longest = time.monotonic(), 0, 0
    for tick in range(1, 1 << 30):
        text = b"".join(b"12:00:00 served request %d for user %d in 3 ms\\n" % (lines + n, n) for n in range(per_tick))
        before = time.monotonic()
        os.write(1, text)
        lines, longest = lines + per_tick, max(longest, time.monotonic() - before)
        if tick % 200 == 0:
            os.write(1, b"own rate %d, longest write %.1f ms\\n" % (lines / (time.monotonic() - began), longest * 1e3))
        time.sleep(max(began + tick / 200 - time.monotonic(), 0))
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response_only(204)
        self.end_headers()
threading.Thread(target=flood, args=[int(sys.argv[2]) // 200], daemon=True).start()
http.server.HTTPServer(("", int(sys.argv[1])), Handler).serve_forever()
"""


def run(firedrill, lines_per_s):
    with tempfile.TemporaryDirectory() as directory:
        directory = Path(directory)
        (directory / "node.py").write_text(NODE)
        command = [sys.executable, str(directory / "node.py"), "{port:client}", str(lines_per_s)]
        scenario = {
            "version": 2, "name": "flood", "description": "Three nodes flood their logs.",
            "system": {"kind": "command", "nodes": 3, "command": command, "ready": {"tcp": "client"}, "client": "http",
                       "milestones": {"detection": ["timed out"], "election": ["became * leader"], "restart": ["listening"]}},
            "load": [{"request": {}, "rate": "150/s"}],
            "steady_state": {"for": "6s"},
            "steps": [{"at": "0s", "freeze": {"node": "n1"}, "heal_after": "200ms"}],
        }
        (directory / "flood.yaml").write_text(json.dumps(scenario, indent=1))
        subprocess.run([firedrill, "run", directory / "flood.yaml", "--out", directory / "run"], capture_output=True)
        result = json.loads((directory / "run/run.json").read_text())
        own = re.findall("own rate .*", (directory / "run/logs/main/n2.log").read_text())[-1]
        history = (directory / "run/history.bin.zst").stat().st_size
        load = result["load"]
        print(f"{lines_per_s:>6} lines/s: {result['verdict']}; {own}; lag p99 {load['lag_p99_ms']:.2f} ms; "
              f"{load['processors']:.3f} processors; history {history // 1000} kB")


for _ in range(int(sys.argv[2]) if len(sys.argv) > 2 else 3):
    for rate in (0, 20_000):
        run(sys.argv[1], rate)
