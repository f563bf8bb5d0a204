# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: cascading-shard-failure
description: Must fail. All shards stop accepting messages when one loses its leader.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 3, inject_bug: cascade-shard-failure }
load:
  - send: { users: 40, devices: 1 }
    rate: 80/s
    retry: { attempts: 3, base: 20ms, cap: 200ms }
    timeout: 1s
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    kill: { leader_of: { shard: 0 } }
    heal_after: 2s
settle: { stable_for: 1s, timeout: 4s }
drain_timeout: 3s
expect:
  checks: all
  exit: 7
  violates: [blast-radius]
