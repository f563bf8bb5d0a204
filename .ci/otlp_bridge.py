"""Stands in for the OpenTelemetry collector in .ci/telemetry.py.

Receives OTLP over HTTP. Serves the metrics to Prometheus under the names that the collector gives them, and converts
spans to Zipkin's JSON, because Jaeger 1.31 has no OTLP receiver. Zipkin has no span links.
"""
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import accumulate
from json import dumps

from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1.trace_pb2 import Span, Status

UNITS = {"s": "_seconds", "By": "_bytes", "1": "_ratio"}


def attributes(message):
    return {entry.key: getattr(entry.value, entry.value.WhichOneof("value")) for entry in message.attributes}


class Bridge(ThreadingHTTPServer):
    """`spans` holds (resource attributes, span) pairs, `logs` the log records, and `samples` the latest value of each series."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.spans, self.logs, self.samples = [], [], {}
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def add_spans(self, body):
        for group in ExportTraceServiceRequest.FromString(body).resource_spans:
            self.spans += [(attributes(group.resource), span) for scope in group.scope_spans for span in scope.spans]

    def add_logs(self, body):
        for group in ExportLogsServiceRequest.FromString(body).resource_logs:
            self.logs += [record for scope in group.scope_logs for record in scope.log_records]

    def add_metrics(self, body):
        for group in ExportMetricsServiceRequest.FromString(body).resource_metrics:
            for metric in (metric for scope in group.scope_metrics for metric in scope.metrics):
                kind = metric.WhichOneof("data")
                name = metric.name.replace(".", "_") + UNITS.get(metric.unit, "")
                for point in getattr(metric, kind).data_points:
                    labels = {**attributes(point), **attributes(group.resource)}
                    if kind != "histogram":
                        self.set(name + ("_total" if kind == "sum" else ""), labels, getattr(point, point.WhichOneof("value")))
                        continue
                    for bound, count in zip([f"{it:g}" for it in point.explicit_bounds] + ["+Inf"], accumulate(point.bucket_counts)):
                        self.set(name + "_bucket", {**labels, "le": bound}, count)
                    self.set(name + "_count", labels, point.count)
                    self.set(name + "_sum", labels, point.sum)

    def set(self, name, labels, value):
        text = ",".join(f"{key.replace('.', '_')}={dumps(str(label))}" for key, label in sorted(labels.items()))
        self.samples[f"{name}{{{text}}}"] = value


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        add = {"/v1/traces": self.server.add_spans, "/v1/metrics": self.server.add_metrics, "/v1/logs": self.server.add_logs}[self.path]
        add(self.rfile.read(int(self.headers["Content-Length"])))
        self.answer(b"")

    def do_GET(self):
        self.answer("".join(f"{series} {value}\n" for series, value in sorted(dict(self.server.samples).items())).encode())

    def answer(self, body):
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def to_zipkin(resource, span):
    tags = {key: str(value) for key, value in {**resource, **attributes(span)}.items()}
    if span.status.code == Status.STATUS_CODE_ERROR:
        tags["error"] = "true"
    # Zipkin has no resources, so the node's name goes where Jaeger shows it.
    service = " ".join(filter(None, [resource["service.name"], resource.get("service.instance.id")]))
    converted = {
        "traceId": span.trace_id.hex(),
        "id": span.span_id.hex(),
        "name": span.name,
        "timestamp": span.start_time_unix_nano // 1000,
        "duration": max((span.end_time_unix_nano - span.start_time_unix_nano) // 1000, 1),
        "localEndpoint": {"serviceName": service},
        "tags": tags,
    }
    if span.parent_span_id:
        converted["parentId"] = span.parent_span_id.hex()
    if span.kind != Span.SPAN_KIND_INTERNAL:
        converted["kind"] = Span.SpanKind.Name(span.kind).removeprefix("SPAN_KIND_")
    return converted
