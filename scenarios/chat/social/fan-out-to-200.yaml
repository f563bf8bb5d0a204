# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: fan-out-to-200
description: >-
  Messages fan out across shards to a group of 200 users with two devices each, while leaders are killed and frozen.
  Every device receives each message once.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2 }
load:
  - send: { users: 30 }
    rate: 50/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
  - group: { users: 210, devices: 2, members: 200, changes_percent: 10 }
    rate: 12/s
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
