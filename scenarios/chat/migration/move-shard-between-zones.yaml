# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: move-shard-between-zones
description: >-
  All replicas of a shard move into one zone and then to the other, under write load. Clients follow, and no request
  fails.
seed: 1
system: { kind: messaging, nodes: 6, zones: [a, b], shards: 2, replicas: 3 }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 50/s
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    migrate: { shards: [0], to: { zone: a } }
  - when: { event: steady, timeout: 20s }
    migrate: { shards: [0], from: { zone: a }, to: { zone: b }, throttle: { bytes_per_second: 1048576 } }
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 8s
expect:
  recovery:
    - send.worst_gap < 500ms
    - send.time_to_recover_after_heal < 6s
  slo: ["send.success >= 99%"]
  operations:
    - operation.failed < 1
  checks: all
