# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: move-without-dedup
description: >-
  Must fail. Conversations move to another shard without their used client ids, so messages that are retried across the
  move are stored twice.
seed: 1
system: { kind: messaging, nodes: 3, shards: 2, inject_bug: move-without-dedup }
load:
  - send: { users: 40, devices: 1, size: 256B }
    rate: 30/s
    retry: { attempts: 12, base: 20ms, cap: 200ms, budget: false }
    timeout: 500ms
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  # Requests and responses still arrive, but only after the client has timed out.
  - at: 0s
    delay: { from: all, to: all, plane: client, delay: 300ms }
    heal_after: 3s
  - at: 1s
    split_shard: { shard: 0, to: 1, slots: [0, 2, 4, 6, 8, 10, 12, 14, 16, 18, 20, 22, 24, 26, 28, 30], timeout: 20s }
settle: { stable_for: 2s, timeout: 10s }
drain_timeout: 8s
expect:
  checks: all
  exit: 7
  violates: [retry-duplicate]
