# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: group-size-limit
description: >-
  Many users concurrently join nearly full groups while leaders are killed and frozen in turn. No group exceeds 200
  members, and every accepted join persists.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2 }
load:
  - send: { users: 30 }
    rate: 50/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
  - group: { users: 230, groups: 2, members: 198, changes_percent: 70 }
    rate: 16/s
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
  # Requests to a frozen node stay in flight and are retried on another node.
  - at: 9s
    freeze: { leader_of: { shard: 0 } }
    heal_after: 3s
settle: { stable_for: 2s, timeout: 12s }
drain_timeout: 10s
validity: { min_operations: 4 }
expect:
  checks: all
