description: NATS JetStream with a stream replicated on three servers
install: "`apt-get install nats-server`, or scenarios/systems/install.sh in firedrill's repository"
system:
  kind: command
  nodes: 3
  ports: [client, peer, monitor]
  peers: "nats://{address:peer}"
  # Settings for the `jetstream` block of the configuration file, such as `sync_interval: always`.
  env: { JETSTREAM: "" }
  init: [sh, -c, 'echo "jetstream {{ $JETSTREAM }}" > "{dir}/nats.conf"']
  command:
    - nats-server
    - --config={dir}/nats.conf
    - --server_name={name}
    - --store_dir={disk}
    - --addr=127.0.0.1
    - --port={port:client}
    - --http_port={port:monitor}
    - --cluster_name=firedrill
    - --cluster=nats://{listen:peer}
    - --cluster_advertise={address:peer}
    - --routes={peers}
  operations:
    after_join: [firedrill-driver, nats, scale, "{listen:client}", "{peers}"]
  ready: { tcp: client }
  driver: [firedrill-driver, nats]
  # A message whose acknowledgement is lost is delivered again, after later ones.
  guarantee: [at_least_once]
load:
  - put: { keys: 4, size: 256B }
    rate: 100/s
    probe: 50/s
steady_state: { for: 3s, timeout: 60s, require: ["put.success >= 99%", "put.p99 < 250ms"] }
settle: { stable_for: 3s, timeout: 60s }
drain_timeout: 30s
# An election takes up to 9 s.
fault_model: { longest: 12s }
