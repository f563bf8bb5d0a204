# Receives telemetry from the nodes, the controller and runs on the host. Traces go to Jaeger and metrics to Prometheus.
receivers:
  otlp:
    protocols:
      grpc: { endpoint: 0.0.0.0:4317 }
      http: { endpoint: 0.0.0.0:4318 }
processors:
  batch: {}
exporters:
  otlp/jaeger:
    endpoint: jaeger:4317
    tls: { insecure: true }
  prometheus:
    endpoint: 0.0.0.0:8889
    # The dashboards select a node's series by its run and name, which are resource attributes.
    resource_to_telemetry_conversion: { enabled: true }
    # Otherwise pushes and scrapes at the same interval show up as spikes in rates.
    send_timestamps: true
    metric_expiration: 30s
service:
  pipelines:
    traces: { receivers: [otlp], processors: [batch], exporters: [otlp/jaeger] }
    metrics: { receivers: [otlp], processors: [batch], exporters: [prometheus] }
