# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: split-shard
description: >-
  Half of one shard's conversations move to another shard under write load, and then half of that shard's move back.
  Clients need not know, and a former owner never serves a reader with a stale shard map.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2, replicas: 3, stale_reader: true }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 100/s
    retry: { attempts: 8, base: 20ms, cap: 500ms }
    timeout: 2s
    probe: 50/s
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    split_shard: { shard: 0, to: 1, throttle: { bytes_per_second: 262144 } }
  - when: { event: steady, timeout: 20s }
    split_shard: { shard: 1, to: 0 }
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 8s
expect:
  recovery:
    # A freeze may last 5 s, but a handoff this small takes a fraction of a second.
    - send.worst_gap < 1s
    - send.time_to_recover_after_heal < 5s
  operations:
    # Writes are refused only during the freeze.
    - operation.cut_over_gap < 1s
  checks: all
