description: NATS JetStream with a stream replicated on three servers
install: "`apt-get install nats-server`, or `firedrill-install ~/servers nats` (no root; in a checkout, it is in release/)"
system:
  kind: command
  nodes: 3
  ports: [client, peer, monitor]
  peers: "nats://{address:peer}"
  # Settings for the `jetstream` block of the configuration file, such as `sync_interval: always`.
  env: { JETSTREAM: "" }
  init:
    - sh
    - -c
    - |
      cat > "{dir}/nats.conf" <<END
      listen: "{listen:client}"
      http: "{listen:monitor}"
      jetstream {{ $JETSTREAM }}
      END
  command:
    - nats-server
    - --config={dir}/nats.conf
    - --server_name={name}
    - --store_dir={disk}
    - --cluster_name=firedrill
    - --cluster=nats://{listen:peer}
    - --cluster_advertise={address:peer}
    - --routes={peers}
  operations:
    after_join: [firedrill-driver, nats, scale, "{listen:client}", "{peers}"]
  # NATS logs the start of an election only at its debug level, so detection and election form one stage.
  milestones:
    election: [JetStream cluster new stream leader, JetStream cluster new consumer leader]
    restart: [Server is ready]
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
