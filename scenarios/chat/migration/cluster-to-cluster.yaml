# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: cluster-to-cluster
description: >-
  All data moves to a new cluster under write load, and the source node is killed during the copy. At most one cluster
  serves at any time. Clients of the old cluster are redirected, and a stale reader is always rejected.
seed: 1
system: { kind: messaging, nodes: 3, spares: 3, shards: 2, stale_reader: true }
load:
  - send: { users: 30, devices: 2, size: 256B }
    rate: 40/s
    # No request is served from the freeze until the new cluster opens, so clients retry for longer than that.
    retry: { attempts: 12, base: 100ms, cap: 2s }
    timeout: 2s
steady_state: { for: 3s, timeout: 10s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    move_cluster:
      to: { nodes: [n4, n5, n6] }
      throttle: { bytes_per_second: 262144 }
      interrupt: { at: copy, with: { kill: source }, heal_after: 2s }
      expect_outcome: completed
      timeout: 40s
settle: { stable_for: 3s, timeout: 20s }
drain_timeout: 10s
expect:
  recovery:
    - send.worst_gap < 10s
    - send.time_to_recover < 15s
  checks: all
