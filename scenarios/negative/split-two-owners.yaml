# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: split-two-owners
description: Must fail. All conversations of one shard move to another, and the source shard keeps serving them.
seed: 1
system: { kind: messaging, nodes: 3, shards: 2, stale_reader: true, inject_bug: split-two-owners }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 60/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 20/s
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  # The bug affects odd-numbered nodes, so one of them must lead the source shard, and n2 the destination.
  - at: 0s
    move_leader: { shard: 1, to: { nodes: [n1, n3] } }
  - at: 2s
    move_leader: { shard: 1, to: { node: n2 } }
  - at: 4s
    move_leader: { shard: 0, to: { nodes: [n1, n3] } }
  - at: 6s
    split_shard: { shard: 0, to: 1, slots: [0, 2, 4, 6, 8, 10, 12, 14, 16, 18, 20, 22, 24, 26, 28, 30], timeout: 20s }
settle: { stable_for: 2s, timeout: 8s }
drain_timeout: 4s
expect:
  checks: all
  exit: 7
  violates: [ownership]
