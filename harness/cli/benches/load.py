#!/usr/bin/env python3
"""Compares firedrill's load generator with k6 and wrk, against a static nginx on this machine.

Needs nginx, k6 and wrk on PATH. Processor time is that of the generator's own process, from its start to its exit.
"""

import argparse
import json
import os
import re
import resource
import socket
import subprocess
import tempfile
import time
from pathlib import Path

NGINX = """daemon off; master_process off; pid {dir}/pid; error_log stderr; events {{ worker_connections 16384; }}
http {{ access_log off; client_body_temp_path {dir}; proxy_temp_path {dir}; fastcgi_temp_path {dir}; uwsgi_temp_path {dir};
scgi_temp_path {dir}; keepalive_requests 100000000; server {{ listen {listen}; location / {{ return 200 ok; }} }} }}"""

K6 = """import http from 'k6/http';
export const options = { discardResponseBodies: true, scenarios: { load: { executor: 'constant-arrival-rate',
  rate: %d, duration: '%ds', preAllocatedVUs: 100, maxVUs: 100 } } };
export default function () { http.get('%s'); }
export function handleSummary(data) { return { stdout: JSON.stringify(data.metrics) }; }"""


def timed(command, directory):
    """Returns the command's output, and the processor seconds of its own process."""
    with open(directory / "output", "w+") as output:
        process = subprocess.Popen(command, stdout=output, stderr=subprocess.DEVNULL)
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
        process.wait()
        output.seek(0)
        return output.read(), (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def firedrill(program, rate, seconds, directory, **request):
    config = NGINX.replace("{listen}", "{listen:client}")
    scenario = {
        "version": 2,
        "name": "load",
        "description": "A static answer at a high rate, without faults.",
        "system": {
            "kind": "command",
            "nodes": 1,
            "init": ["sh", "-c", f'echo "{config}" > {{dir}}/nginx.conf'],
            "command": ["nginx", "-e", "stderr", "-c", "{dir}/nginx.conf"],
            "ready": {"tcp": "client"},
            "client": "http",
        },
        "load": [{"request": request, "rate": f"{rate}/s"}],
        "steady_state": {
            "for": f"{seconds}s",
            "timeout": f"{seconds + 2}s",
            "require": ["request.success >= 99%", "request.p99 < 250ms"],
        },
    }
    file, out = directory / "load.yaml", Path(tempfile.mkdtemp(dir=directory)) / "run"
    file.write_text(json.dumps(scenario))
    _, processor = timed([program, "run", file, "--out", out], directory)
    run = json.loads((out / "run.json").read_text())
    load = run["load"]
    notes = f"exit {run['exit_code']}, lag p99 {load['lag_p99_ms']:.2f} ms, {load['shed']} shed"
    notes += "".join(f"; {reason}" for reason in run["reasons"])
    return rate * load["ok"] / load["offered"], processor / load["ok"], notes


def k6(url, rate, seconds, directory):
    (directory / "load.js").write_text(K6 % (rate, seconds, url))
    output, processor = timed(["k6", "run", "--quiet", "--no-usage-report", directory / "load.js"], directory)
    # `fails` counts the requests for which "failed" was false.
    ok = json.loads(output)["http_req_failed"]["values"]["fails"]
    return ok / seconds, processor / ok, ""


def wrk(url, seconds, directory):
    output, processor = timed(["wrk", "-t1", "-c64", f"-d{seconds}s", url], directory)
    count = int(re.search(r"(\d+) requests in", output)[1])
    return count / seconds, processor / count, "closed loop"


def start_nginx(directory):
    with socket.create_server(("127.0.0.1", 0)) as reserved:
        address = reserved.getsockname()
    (directory / "nginx.conf").write_text(NGINX.format(dir=directory, listen="%s:%d" % address))
    server = subprocess.Popen(["nginx", "-e", "stderr", "-c", directory / "nginx.conf"])
    for _ in range(100):
        with socket.socket() as probe:
            if probe.connect_ex(address) == 0:
                return server, "http://%s:%d/" % address
        time.sleep(0.05)
    server.kill()
    raise SystemExit("nginx did not start")


def row(tool, offered, result):
    delivered, processor, notes = result
    print(f"| {tool} | {offered} | {delivered:,.0f} | {processor * 1e6:.0f} | {notes} |", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="firedrill, built with `--profile dist`")
    parser.add_argument("--seconds", type=int, default=8)
    parser.add_argument("--k6", type=int, nargs="*", default=[10000, 15000], metavar="RATE")
    parser.add_argument("--rates", type=int, nargs="*", default=[15000, 20000, 25000, 40000, 100000], metavar="RATE")
    parser.add_argument("--connections", type=int, default=10000, help="idle connections in the last row; 0 skips it")
    options = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, resource.getrlimit(resource.RLIMIT_NOFILE)[1:] * 2)
    print("| Generator | Offered per second | Delivered | Processor µs per request | |\n|---|---:|---:|---:|---|")
    with tempfile.TemporaryDirectory() as name:
        directory, seconds = Path(name), options.seconds
        server, url = start_nginx(directory)
        try:
            row("wrk", "", wrk(url, seconds, directory))
            for rate in options.k6:
                row("k6", f"{rate:,}", k6(url, rate, seconds, directory))
        finally:
            server.terminate()
            server.wait()
        for rate in options.rates:
            row("firedrill", f"{rate:,}", firedrill(options.program, rate, seconds, directory))
        if options.connections:
            result = firedrill(options.program, 10000, seconds, directory, connections=options.connections)
            row(f"firedrill, {options.connections:,} connections", "10,000", result)


if __name__ == "__main__":
    main()
