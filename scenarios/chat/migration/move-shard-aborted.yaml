# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: move-shard-aborted
description: >-
  The operator aborts a shard's migration to three other nodes. The partial move is undone, the source serves
  throughout, and nothing is lost.
seed: 1
system: { kind: messaging, nodes: 6, shards: 2, replicas: 3 }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    # The migration can end within 100 ms, and a verdict needs 20 operations within that time.
    probe: 200/s
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 5s
    migrate:
      shards: [0]
      to: { nodes: [n4, n5, n6] }
      throttle: { bytes_per_second: 32768 }
      interrupt: { at: catch_up, with: abort }
      expect_outcome: aborted
      timeout: 30s
settle: { stable_for: 3s, timeout: 15s }
drain_timeout: 8s
expect:
  recovery:
    - send.worst_gap < 500ms
  slo: ["send.success >= 99%"]
  checks: all
