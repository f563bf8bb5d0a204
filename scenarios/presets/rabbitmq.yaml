description: RabbitMQ with a quorum queue on three nodes
install: "`micromamba install -c conda-forge rabbitmq-server`, or `firedrill-install ~/servers rabbitmq` (no root; in a checkout, it is in release/)"
system:
  kind: command
  nodes: 3
  ports: [client, metrics]
  # Fixed ports and host names give each node its own epmd, and put the traffic between nodes under network faults.
  listens: { client: 5672, metrics: 15692 }
  peers: "rabbit@{name}"
  env:
    # More lines for rabbitmq.conf.
    CONFIG: ""
    HOME: "{dir}"
    RABBITMQ_NODENAME: "rabbit@{name}"
    RABBITMQ_CONFIG_FILE: "{dir}/rabbitmq.conf"
    RABBITMQ_MNESIA_BASE: "{disk}"
    RABBITMQ_PID_FILE: "{dir}/pid"
    RABBITMQ_PLUGINS_EXPAND_DIR: "{dir}/plugins"
    RABBITMQ_ENABLED_PLUGINS_FILE: "{dir}/enabled_plugins"
    RABBITMQ_LOG_BASE: "{dir}"
    RABBITMQ_LOGS: "-"
    # The nodes share the host's cores, so their schedulers must not wait by spinning.
    RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS: -setcookie firedrill +sbwt none +sbwtdcpu none +sbwtdio none
  init:
    - sh
    - -ec
    - |
      echo '[rabbitmq_prometheus].' > "$RABBITMQ_ENABLED_PLUGINS_FILE"
      exec > "$RABBITMQ_CONFIG_FILE"
      echo "loopback_users = none"
      echo "cluster_formation.peer_discovery_backend = classic_config"
      echo "{peers}" | tr , '\n' | sed 's/.*@\(.*\)/cluster_formation.classic_config.nodes.\1 = &/'
      echo "$CONFIG"
  command:
    - sh
    - -c
    - |
      # RabbitMQ relies on the file system to commit its renames and small settings files, which a volatile disk does
      # only after `writeback`. This syncs those, but no messages.
      while mountpoint -q "{disk}" && sleep 1 && kill -0 $$; do
        find "{disk}" \( -type d -o -name '.*' -o -name '*.dets' -o -name '*.config' -o -name '*.txt' -o -name '*feature_flags' \) -exec sync {{}} +
      done 2>/dev/null &
      exec rabbitmq-server
  operations:
    # A new node joins the cluster by peer discovery, but a quorum queue must be told to use it.
    after_join: [rabbitmq-queues, --erlang-cookie, firedrill, grow, "rabbit@{name}", all]
    remove_member: [rabbitmqctl, --erlang-cookie, firedrill, forget_cluster_node, "rabbit@{target.name}"]
  milestones: { restart: [Server startup complete] }
  ready: { tcp: client }
  start_timeout: 3m
  driver: [firedrill-driver, rabbitmq]
  guarantee: [at_least_once]
load:
  - put: { keys: 4, size: 256B }
    rate: 100/s
    probe: 50/s
steady_state: { for: 3s, timeout: 60s, require: ["put.success >= 99%", "put.p99 < 250ms"] }
settle: { stable_for: 3s, timeout: 90s }
# After a freeze or partition, the broker can take 65 s to release the messages of a closed connection.
drain_timeout: 90s
fault_model: { longest: 16s }
