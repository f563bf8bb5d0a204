# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: group-membership
description: >-
  Users send to groups, join, leave, are removed and rejoin while leaders are killed. Each message reaches exactly the
  members at the time it was sent.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2 }
load:
  - send: { users: 30 }
    rate: 50/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
  - group: { users: 30, devices: 2, groups: 2, members: 20, changes_percent: 40 }
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    kill: { leader_of: { shard: 0 } }
    heal_after: 2s
  - at: 5s
    kill: { leader_of: { shard: 1 } }
    heal_after: 2s
settle: { stable_for: 2s, timeout: 12s }
drain_timeout: 10s
expect:
  checks: all
