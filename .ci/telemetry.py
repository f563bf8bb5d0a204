#!/usr/bin/env python3
"""Runs telemetry.yaml under a real Prometheus and a real Jaeger, and checks what they answer.

Usage: telemetry.py FIREDRILL DIR [SCREENSHOT_DIR]
Needs prometheus, jaeger-all-in-one and the packages in docker/telemetry/requirements.txt; for screenshots, chromium.
"""
import json
import math
import os
import socket
import subprocess
import sys
import time
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import Request, urlopen

from otlp_bridge import Bridge, attributes, to_zipkin

HERE = Path(__file__).parent
DASHBOARDS = sorted((HERE.parent / "docker/telemetry/grafana/dashboards").glob("*.json"))
SCRAPE_INTERVAL = 1


def free_address():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return "%s:%d" % probe.getsockname()


def get(url, **parameters):
    try:
        return json.load(urlopen(f"{url}?{urlencode(parameters)}", timeout=20))["data"]
    except HTTPError as error:
        raise OSError(f"{url} {parameters}: {error.read().decode()}") from error


def wait_for(what, attempt):
    for _ in range(150):
        try:
            if result := attempt():
                return result
        except OSError:
            pass
        time.sleep(0.2)
    sys.exit(f"timed out waiting for {what}")


def start(stack, log, *command):
    process = subprocess.Popen(command, stdout=log.open("w"), stderr=subprocess.STDOUT)
    stack.callback(process.wait)
    stack.callback(process.kill)


def start_prometheus(stack, out, targets):
    jobs = [{"job_name": name, "static_configs": [{"targets": [address]}]} for name, address in targets.items()]
    (out / "prometheus.yaml").write_text(json.dumps({"global": {"scrape_interval": f"{SCRAPE_INTERVAL}s"}, "scrape_configs": jobs}))
    address = free_address()
    start(stack, out / "prometheus.log", "prometheus", f"--config.file={out}/prometheus.yaml", f"--storage.tsdb.path={out}/tsdb",
          f"--web.listen-address={address}", "--enable-feature=exemplar-storage")
    api = f"http://{address}/api/v1"
    wait_for("Prometheus to scrape", lambda: get(f"{api}/query", query="up")["result"])
    return api


def start_jaeger(stack, out):
    ports = ["query.http-server.host-port", "collector.zipkin.host-port", "query.grpc-server.host-port", "admin.http.host-port",
             "collector.grpc-server.host-port", "collector.http-server.host-port", "http-server.host-port"]
    ports += [f"processor.{name}.server-host-port" for name in ("jaeger-binary", "jaeger-compact", "zipkin-compact")]
    addresses = [free_address() for _ in ports]
    options = [f"--{name}={address}" for name, address in zip(ports, addresses)]
    start(stack, out / "jaeger.log", "jaeger-all-in-one", "--collector.queue-size=100000", *options)
    wait_for("Jaeger", lambda: urlopen(f"http://{addresses[0]}/api/services", timeout=5))
    return f"http://{addresses[0]}", f"http://{addresses[1]}/api/v2/spans"


def fault_of(run, kind):
    return next(fault for fault in run["faults"] if fault["kind"] == kind)


def panels():
    return [panel for path in DASHBOARDS for panel in json.loads(path.read_text())["panels"]]


def expand(expr, run):
    """Substitutes Grafana's variables, as it would at this scrape interval."""
    values = {"$scenario": run["scenario"], "$run": run["run_id"], "$__range": "10m", "$__rate_interval": "4s", "$__interval": "1s"}
    for name, value in values.items():
        expr = expr.replace(name, value)
    return expr


def check_dashboards(api, run, window):
    queries = [(panel["title"], target) for panel in panels() for target in panel["targets"]]
    for path in DASHBOARDS:
        queries += [(it["name"], it) for it in json.loads(path.read_text())["annotations"].get("list", [])]
    for title, target in queries:
        expr = expand(target["expr"], run)
        if target.get("instant"):
            values = [series["value"] for series in get(f"{api}/query", query=expr)["result"]]
        else:
            values = [it for series in get(f"{api}/query_range", query=expr, step=1, **window)["result"] for it in series["values"]]
        assert any(not math.isnan(float(value)) for _, value in values), f"no data for {title}: {expr}"
    names = {job: set(get(f"{api}/label/__name__/values", **{"match[]": f'{{__name__=~"firedrill_.*", job="{job}"}}'}))
             for job in ("endpoint", "bridge")}
    assert names["endpoint"] == names["bridge"], names["endpoint"] ^ names["bridge"]
    print(f"all {len(queries)} dashboard queries return data")


def check_outage(api, run, origin):
    """Reads the outage from the rate of timely successes, and compares it with run.json."""
    fault = fault_of(run, "partition")
    row = next(it for it in run["recovery"] if (it["fault"], it["class"], it["group"]) == (fault["id"], "send", "all"))
    end = origin + (fault["effective_ms"] + row["time_to_recover_ms"]) / 1e3
    expected = (end - row["downtime_ms"] / 1e3, end)
    expr = 'irate(firedrill_operation_duration_seconds_bucket{firedrill_class="send", job="endpoint", le="0.25"}[4s])'
    values = get(f"{api}/query_range", query=expr, step=0.02, start=expected[0] - 2.5, end=expected[1] + 2.5)["result"][0]["values"]
    low = [at for at, value in values if float(value) < float(values[0][1]) / 2]
    # A rate describes the scrape interval before the sample, and stays until the next sample.
    seen = (low[0] - SCRAPE_INTERVAL, low[-1] - SCRAPE_INTERVAL)
    print("outage in run.json: %.2f to %.2f s; by PromQL: %.2f to %.2f s" % tuple(at - origin for at in expected + seen))
    assert expected[1] - expected[0] > 3, "the fault caused no outage"
    assert all(abs(a - b) <= SCRAPE_INTERVAL for a, b in zip(expected, seen))
    # The partition is the slowest fault, so its time is the headline.
    expr = next(panel for panel in panels() if panel["title"] == "Time to recover (worst)")["targets"][0]["expr"]
    shown = {it["metric"]["firedrill_class"]: float(it["value"][1]) for it in get(f"{api}/query", query=expand(expr, run))["result"]}
    assert math.isclose(shown["send"], row["time_to_recover_ms"] / 1e3), shown


def find_retried_message(jaeger, run, window):
    """Returns a trace, found by Jaeger's search, of a message that failed at the leader kill and was then delivered."""
    tags = json.dumps({"firedrill.fault.ids": "1-delay,2-kill", "firedrill.sampling.reason": "failed"})
    micros = {key: int(at * 1e6) for key, at in window.items()}
    traces = get(f"{jaeger}/api/traces", service="firedrill", operation="send", tags=tags, limit=200, **micros) or []
    for trace in sorted(traces, key=lambda it: len(it["spans"])):
        spans = sorted(trace["spans"], key=lambda span: span["startTime"])
        failed = [any(tag["key"] == "error" for tag in span["tags"]) for span in spans if span["operationName"] == "send attempt"]
        services = lambda word: {trace["processes"][it["processID"]]["serviceName"] for it in spans if word in it["operationName"]}
        through_gateway = any("gateway" in service for service in services(""))
        if failed[0] and not failed[-1] and services("receive") and len(services("fsync")) >= 2 and through_gateway:
            return trace


def check_traces(api, bridge, run, window, screenshots, jaeger, zipkin):
    for first in range(0, len(bridge.spans), 1000):
        batch = json.dumps([to_zipkin(*pair) for pair in bridge.spans[first:first + 1000]]).encode()
        urlopen(Request(zipkin, batch, {"Content-Type": "application/json"}), timeout=20)
    message = wait_for("a retried message in Jaeger", lambda: find_retried_message(jaeger, run, window))
    own = [span for _, span in bridge.spans if span.trace_id.hex() == run["trace_id"]]
    wait_for("the run's trace in Jaeger", lambda: len(get(f"{jaeger}/api/traces/{run['trace_id']}")[0]["spans"]) == len(own))
    assert len(own) < 50, f"the run's trace has {len(own)} spans"
    kill = next(span for span in own if span.name == "firedrill.fault kill")
    assert {record.trace_id.hex() for record in bridge.logs} == {run["trace_id"]}, "the log lines are not tied to the run's trace"
    spans = [span for _, span in bridge.spans if span.trace_id.hex() == message["traceID"].zfill(32)]
    assert kill.span_id in [link.span_id for span in spans if not span.parent_span_id for link in span.links]
    for key in ("messaging.message.id", "messaging.system.name"):
        assert len({attributes(span).get(key) for span in spans} - {None}) == 1, f"the spans disagree on {key}"
    for resource, span in bridge.spans:
        assert (resource["firedrill.run.id"], resource["firedrill.scenario"]) == (run["run_id"], run["scenario"]), resource
    assert set(fault_of(run, "kill")["targets"]) < {resource.get("service.instance.id") for resource, _ in bridge.spans}
    exemplars = get(f"{api}/query_exemplars", query="firedrill_operation_duration_seconds_bucket", **window)
    exemplars = {it["labels"]["trace_id"] for series in exemplars for it in series["exemplars"]}
    assert exemplars and exemplars <= {span.trace_id.hex() for _, span in bridge.spans}
    print(f"Jaeger has the run ({len(own)} spans) and a retried message ({len(spans)} spans); {len(exemplars)} exemplars have a trace")
    for name, trace, height in [("run", run["trace_id"], 920), ("message", message["traceID"], 1050)] if screenshots else []:
        subprocess.run(["chromium", "--headless", "--no-sandbox", "--virtual-time-budget=8000", f"--window-size=2000,{height}",
                        f"--screenshot={screenshots}/jaeger-{name}.png", f"{jaeger}/trace/{trace}"], check=True, capture_output=True)


def main(firedrill, out, screenshots=None):
    out = Path(out)
    out.mkdir(parents=True)
    bridge, endpoint = Bridge(), free_address()
    collector = "%s:%d" % bridge.server_address
    with ExitStack() as stack:
        api = start_prometheus(stack, out, {"endpoint": endpoint, "bridge": collector})
        began = time.time()
        variables = {"OTEL_EXPORTER_OTLP_ENDPOINT": f"http://{collector}", "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf"}
        command = [firedrill, "run", HERE / "telemetry.yaml", "--out", out / "run", "--metrics-listen", endpoint]
        result = subprocess.run(command, env=os.environ | variables, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=180)
        assert result.returncode == 0 and "warning: telemetry" not in result.stdout, result.stdout
        verdicts = lambda: get(f"{api}/query", query='last_over_time(firedrill_run_verdict{firedrill_verdict="pass"}[10m])')["result"]
        wait_for("the verdict from the endpoint and over OTLP", lambda: len(verdicts()) == 2)
        window = {"start": began, "end": time.time() + 1}
        run = json.loads((out / "run/run.json").read_text())
        check_dashboards(api, run, window)
        check_outage(api, run, datetime.fromisoformat(run["started"]).timestamp())
        check_traces(api, bridge, run, window, screenshots, *start_jaeger(stack, out))


if __name__ == "__main__":
    main(*sys.argv[1:])
