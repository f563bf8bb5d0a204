# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: move-shard
description: >-
  All replicas of a shard move to three other nodes, with throttling, and the source is killed during the move. Every
  response comes from an owner.
seed: 1
system: { kind: messaging, nodes: 6, shards: 2, replicas: 3 }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 100/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 15s
    migrate:
      shards: [0]
      to: { nodes: [n4, n5, n6] }
      throttle: { bytes_per_second: 262144 }
      interrupt: { at: 33%, with: { kill: source }, heal_after: 3s }
      expect_outcome: completed
      timeout: 45s
settle: { stable_for: 4s, timeout: 20s }
drain_timeout: 8s
expect:
  recovery:
    - send.worst_gap < 2s
    - send[fault:1-migrate-interrupt].time_to_recover < 5s
  slo: ["send.success >= 95%"]
  checks: all
