description: Valkey Cluster with three primaries and a replica of each, where a write counts once WAIT confirms it
install: "`firedrill-install ~/servers valkey-cluster` (no root; in a checkout, it is in release/)"
system:
  kind: command
  requires: [valkey-cli]
  nodes: 6
  listens: { client: 6379 }
  peers: "{address:client}"
  env:
    # More arguments, such as `--appendonly yes`. By default a node keeps only occasional snapshots.
    OPTIONS: ""
    # Valkey's default is 15000.
    NODE_TIMEOUT_MS: "3000"
  # Writes the script for a migration: `exec: { on: NODE, command: [sh, migrate, SHARD] }` moves the slot that holds the logs of
  # that shard to NODE, which must be a primary.
  init:
    - sh
    - -ec
    - |
      cat > migrate <<'END'
      slot=$(valkey-cli cluster keyslot "$(echo b c a | cut -d' ' -f$(($1 + 1)))")
      owner() {{ valkey-cli cluster nodes | awk -v slot="$slot" '{{
        for (i = 9; i <= NF; i++) {{ n = split($i, range, "-"); if (range[1] + 0 <= slot && slot <= range[n] + 0) print $2 }} }}' | cut -d: -f1; }}
      valkey-cli -e -h "$(owner)" cluster migrateslots slotsrange "$slot" "$slot" node "$(valkey-cli cluster myid)" || exit
      until [ "$(owner)" = {ip} ]; do sleep 0.1; done
      END
  command:
    - sh
    - -c
    - >-
      exec valkey-server --dir "{disk}" --protected-mode no --repl-diskless-sync-delay 0
      --cluster-enabled yes --cluster-announce-ip {ip} --cluster-node-timeout $NODE_TIMEOUT_MS $OPTIONS
  setup: [sh, -c, 'valkey-cli --cluster create $(echo {peers} | tr , " ") --cluster-replicas 1 --cluster-yes']
  milestones:
    detection: [as failing (quorum reached), FAIL message received]
    election: [Failover election won]
    restart: ["Cluster state changed: ok"]
  ready: { tcp: client }
  driver: [firedrill-driver-valkey-cluster]
  shards: 3
  guarantee: [exactly_once]
load:
  - put: { keys: 6, size: 256B }
    rate: 60/s
    probe: 10/s
steady_state: { for: 3s, timeout: 60s, require: ["put.success >= 99%", "put.p99 < 250ms"] }
settle: { stable_for: 3s, timeout: 60s }
# Each poll of a node takes a call for each shard, which the driver in Python must answer beside the load.
status_interval: 250ms
# A shard has two nodes.
fault_model: { down: one, power_loss: one, disk_loss: one }
