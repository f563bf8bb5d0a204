# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: planned-maintenance
description: >-
  Leadership is transferred, one node is stopped gracefully and started again, and another is restarted. Users barely
  notice.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2, login_limit: 400/s }
load:
  - send: { users: 60, devices: 2, size: 256B }
    rate: 100/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 50/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    transfer_leader: { shard: 0, to: any_follower }
  - at: 3s
    stop: { node: n1 }
    heal_after: 3s
  - at: 9s
    restart: { node: n2 }
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
expect:
  recovery:
    - send.worst_gap < 1s
    - send[fault:every].time_to_recover < 6s
    - deliver.drained < 4s
  checks: all
