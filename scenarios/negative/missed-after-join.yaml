# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: missed-after-join
description: Must fail. The service does not deliver the first message after a join to the new member.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2, inject_bug: skip-after-join }
load:
  - group: { users: 30, devices: 2, groups: 2, members: 20, changes_percent: 40 }
    rate: 40/s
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
  violates: [missed-after-join]
