# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: device-sync
description: >-
  Users send from three devices each while leaders are killed and frozen. Each of a sender's devices receives all of
  that sender's messages, once and in order.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2 }
load:
  - send: { users: 40, devices: 3 }
    rate: 80/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    kill: { leader_of: { shard: 0 } }
    heal_after: 2s
  - at: 6s
    freeze: { leader_of: { shard: 1 } }
    heal_after: 3s
  - at: 11s
    restart_clients: { share: 0.3 }
settle: { stable_for: 2s, timeout: 12s }
drain_timeout: 10s
expect:
  recovery: ["deliver.drained < 3s"]
  checks: all
