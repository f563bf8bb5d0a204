# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: receipts-and-unread
description: >-
  Users with two devices each send read receipts, some invalid, while leaders are killed and frozen. No receipt precedes
  its message or regresses, and unread counts are correct.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2 }
load:
  - send: { users: 40, devices: 2 }
    rate: 60/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
  - group: { users: 20, devices: 2, groups: 2, members: 12 }
    rate: 20/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
  - receipt: {}
    rate: 60/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
  - open: {}
    rate: 40/s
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
settle: { stable_for: 2s, timeout: 12s }
drain_timeout: 10s
expect:
  checks: all
