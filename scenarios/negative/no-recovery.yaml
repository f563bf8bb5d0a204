# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: no-recovery
description: >-
  Must fail. After all nodes are killed and restarted, one shard accepts no messages, streams skip their next entries,
  and a node exits by itself.
seed: 1
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  shards: 2
  inject_bug: [stay-down, resume-late, unexpected-exit]
load:
  - send: { users: 40, devices: 2 }
    rate: 80/s
    retry: { attempts: 3, base: 20ms, cap: 200ms }
    timeout: 1s
steady_state: { for: 2s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    kill: all
    heal_after: 1s
settle: { stable_for: 1s, timeout: 5s }
drain_timeout: 3s
expect:
  checks: all
  exit: 7
  violates: [liveness, bad-resume, node-exit]
