# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: move-shard-undisturbed
description: >-
  All replicas of a shard move to three other nodes, with no fault and a probe at 300/s. No request fails, and cut-overs
  cause little delay.
seed: 1
system: { kind: messaging, nodes: 6, shards: 2, replicas: 3 }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 300/s
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 2s
    migrate: { shards: [0], to: { nodes: [n4, n5, n6] } }
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 8s
expect:
  slo: ["send.success >= 99%"]
  operations:
    - operation.failed < 1
    # The target is 50 ms; see target-service/docs/migrations.md for measurements.
    - operation.cut_over_gap < 250ms
  checks: all
