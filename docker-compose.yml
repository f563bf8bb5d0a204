# Five nodes of the messaging service in three zones, and a controller that injects faults into them.
#
#   docker/image.sh                                  build the image firedrill:local
#   docker-compose up -d                             start; `docker-compose ps` shows when all are healthy
#   firedrill run compose-cluster --backend existing --controller https://localhost:7700 \
#     --tls-ca docker/credentials/cert.pem --token-file docker/credentials/token
#   docker-compose --profile telemetry up -d         also start a collector, Jaeger, Prometheus and Grafana
#   docker-compose down --volumes                    stop and delete all data
#
# Nodes are on two networks: `clients`, and `peer` for node-to-node traffic. See docs/docker.md.

x-node: &node
  image: firedrill:local
  restart: unless-stopped
  stop_grace_period: 10s
  environment: &telemetry
    # The collector exists only in the telemetry profile. Without it, exports fail and nothing else changes.
    OTEL_EXPORTER_OTLP_ENDPOINT: ${FIREDRILL_COLLECTOR-http://collector:4317}
  depends_on:
    founding:
      condition: service_completed_successfully

services:
  # Issues one-time bootstrap permits, so that a node that loses its volume cannot bootstrap a second cluster.
  founding:
    image: firedrill:local
    command: ["sh", "-c", "test -e /founding/done || touch /founding/1 /founding/2 /founding/3 /founding/4 /founding/5 /founding/done"]
    volumes: ["founding:/founding"]
    network_mode: none
    healthcheck: { disable: true }

  n1:
    <<: *node
    command: ["target-service", "--config", "/etc/firedrill/n1.toml"]
    volumes: ["./docker/nodes:/etc/firedrill:ro", "founding:/founding", "n1:/data"]
    networks: { clients: { ipv4_address: 172.30.14.11 }, peer: { ipv4_address: 172.30.15.11 } }
    ports: ["127.0.0.1:7421:7420"]
  n2:
    <<: *node
    command: ["target-service", "--config", "/etc/firedrill/n2.toml"]
    volumes: ["./docker/nodes:/etc/firedrill:ro", "founding:/founding", "n2:/data"]
    networks: { clients: { ipv4_address: 172.30.14.12 }, peer: { ipv4_address: 172.30.15.12 } }
    ports: ["127.0.0.1:7422:7420"]
  n3:
    <<: *node
    command: ["target-service", "--config", "/etc/firedrill/n3.toml"]
    volumes: ["./docker/nodes:/etc/firedrill:ro", "founding:/founding", "n3:/data"]
    networks: { clients: { ipv4_address: 172.30.14.13 }, peer: { ipv4_address: 172.30.15.13 } }
    ports: ["127.0.0.1:7423:7420"]
  n4:
    <<: *node
    command: ["target-service", "--config", "/etc/firedrill/n4.toml"]
    volumes: ["./docker/nodes:/etc/firedrill:ro", "founding:/founding", "n4:/data"]
    networks: { clients: { ipv4_address: 172.30.14.14 }, peer: { ipv4_address: 172.30.15.14 } }
    ports: ["127.0.0.1:7424:7420"]
  n5:
    <<: *node
    command: ["target-service", "--config", "/etc/firedrill/n5.toml"]
    volumes: ["./docker/nodes:/etc/firedrill:ro", "founding:/founding", "n5:/data"]
    networks: { clients: { ipv4_address: 172.30.14.15 }, peer: { ipv4_address: 172.30.15.15 } }
    ports: ["127.0.0.1:7425:7420"]

  # The Docker socket gives this container control of the host. docs/docker.md explains each privilege.
  controller:
    image: firedrill:local
    restart: unless-stopped
    stop_grace_period: 30s
    # `heal` restores the nodes if the controller died during a fault.
    command: >-
      sh -c 'firedrill heal; exec firedrill serve --listen 0.0.0.0:7700 --metrics-listen 0.0.0.0:9464
      --tls-cert /run/secrets/cert --tls-key /run/secrets/key --token-file /run/secrets/token
      --allow-project ${COMPOSE_PROJECT_NAME:?set it in .env}'
    secrets: [cert, key, token]
    environment:
      <<: *telemetry
      FIREDRILL_COLLECTOR_OPTIONAL: "true"
      FIREDRILL_STATE_DIR: /controller/state
    user: root
    pid: host
    cap_drop: [ALL]
    cap_add: [SYS_PTRACE, SYS_ADMIN, NET_ADMIN]
    security_opt: ["no-new-privileges:true"]
    working_dir: /controller
    volumes: ["controller:/controller", "/var/run/docker.sock:/var/run/docker.sock"]
    networks: [clients]
    ports: ["127.0.0.1:7700:7700"]
    healthcheck: { test: ["CMD", "bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/7700"], interval: 2s, timeout: 3s, retries: 5 }

  collector:
    profiles: [telemetry]
    image: otel/opentelemetry-collector-contrib:0.115.1
    command: ["--config=/etc/otel/collector.yaml"]
    volumes: ["./docker/telemetry:/etc/otel:ro"]
    networks: [clients]
    ports: ["127.0.0.1:4317:4317", "127.0.0.1:4318:4318"]
  jaeger:
    profiles: [telemetry]
    image: jaegertracing/all-in-one:1.64.0
    networks: [clients]
    ports: ["127.0.0.1:16686:16686"]
  prometheus:
    profiles: [telemetry]
    image: prom/prometheus:v3.0.1
    command: ["--config.file=/etc/prometheus/prometheus.yaml", "--enable-feature=exemplar-storage"]
    volumes: ["./docker/telemetry:/etc/prometheus:ro"]
    networks: [clients]
    ports: ["127.0.0.1:9090:9090"]
  grafana:
    profiles: [telemetry]
    image: grafana/grafana:11.4.0
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      # A viewer cannot open the trace behind an exemplar.
      GF_AUTH_ANONYMOUS_ORG_ROLE: Editor
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/provisioning/dashboards/run.json
    volumes: ["./docker/telemetry/grafana:/etc/grafana/provisioning:ro"]
    networks: [clients]
    ports: ["127.0.0.1:3000:3000"]

networks:
  clients: { ipam: { config: [{ subnet: 172.30.14.0/24 }] } }
  peer: { internal: true, ipam: { config: [{ subnet: 172.30.15.0/24 }] } }

# docker/credentials.sh creates them.
secrets:
  cert: { file: docker/credentials/cert.pem }
  key: { file: docker/credentials/key.pem }
  token: { file: docker/credentials/token }

volumes: { founding: {}, n1: {}, n2: {}, n3: {}, n4: {}, n5: {}, controller: {} }
