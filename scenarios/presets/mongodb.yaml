description: A MongoDB replica set of three, with the official client's own failover
install: "`micromamba install -c conda-forge mongodb`, or `firedrill-install ~/servers mongodb` (no root; in a checkout, it is in release/)"
system:
  kind: command
  nodes: 3
  listens: { client: 27017 }
  command:
    - mongod
    - --replSet=firedrill
    - --dbpath={disk}
    - --bind_ip_all
    - --nounixsocket
    - --wiredTigerCacheSizeGB=0.25
    # By default a stopping member first gives its clients 15 s to leave.
    - --setParameter=shutdownTimeoutMillisForSignaledShutdown=1000
  milestones:
    detection: ["Starting an election, since we've seen no PRIMARY"]
    election: [Transition to primary complete]
    restart: ['"msg":"Waiting for connections"']
    # A secondary that still waits for a frozen primary acknowledges nothing, so majority writes stall after the election.
    reconnect: [Changed sync source]
  ready: { tcp: client }
  driver: [firedrill-driver-mongodb]
  # The client connects to the names that the members announce.
  driver_network: nodes
  guarantee: [exactly_once]
load:
  - put: { keys: 4, size: 256B }
    rate: 100/s
    probe: 50/s
steady_state: { for: 3s, timeout: 60s, require: ["put.success >= 99%", "put.p99 < 250ms"] }
settle: { stable_for: 3s, timeout: 60s }
drain_timeout: 30s
# The driver asks each member at most this often, so faster polls would only take its processor time.
status_interval: 100ms
# A primary steps down after 10 s without a majority. mongod 8.3.7 gives the kernel its own wall-clock deadlines.
fault_model: { longest: 18s, exclude: [clock_skew] }
