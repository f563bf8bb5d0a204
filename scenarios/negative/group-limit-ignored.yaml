# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: group-limit-ignored
description: Must fail. The service lets groups exceed 200 members.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2, inject_bug: ignore-group-limit }
load:
  - group: { users: 230, groups: 2, members: 198, changes_percent: 70 }
    rate: 16/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    kill: { leader_of: { shard: 0 } }
    heal_after: 2s
settle: { stable_for: 2s, timeout: 8s }
drain_timeout: 4s
expect:
  checks: all
  exit: 7
  violates: [outsider-accepted]
