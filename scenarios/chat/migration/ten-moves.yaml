# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: ten-moves
description: >-
  The leader replica moves ten times, each time to the node without the shard. A probe at 300/s measures the gap at each
  cut-over.
seed: 1
system: { kind: messaging, nodes: 4, shards: 1, replicas: 3 }
load:
  - send: { users: 20, devices: 1, size: 256B }
    rate: 20/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 300/s
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 2s
    move_replica: { shard: 0, to: all }
  - at: 6s
    move_replica: { shard: 0, to: all }
  - at: 10s
    move_replica: { shard: 0, to: all }
  - at: 14s
    move_replica: { shard: 0, to: all }
  - at: 18s
    move_replica: { shard: 0, to: all }
  - at: 22s
    move_replica: { shard: 0, to: all }
  - at: 26s
    move_replica: { shard: 0, to: all }
  - at: 30s
    move_replica: { shard: 0, to: all }
  - at: 34s
    move_replica: { shard: 0, to: all }
  - at: 38s
    move_replica: { shard: 0, to: all }
settle: { stable_for: 1s, timeout: 12s }
drain_timeout: 8s
expect:
  recovery:
    - send.worst_gap < 300ms
    - send.time_to_recover_after_heal < 3s
  slo: ["send.success >= 99%"]
  # The target for a move, on an idle machine.
  operations: [operation.cut_over_p99 < 50ms, operation.cut_over_gap < 250ms]
  checks: all
