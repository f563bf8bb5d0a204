# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: move-without-read-positions
description: Must fail. Conversations move to another shard without their members' delivered and read positions.
seed: 1
system: { kind: messaging, nodes: 3, shards: 2, inject_bug: move-without-read-positions }
load:
  - send: { users: 40, devices: 1, size: 256B }
    rate: 60/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
  - receipt: {}
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    split_shard: { shard: 0, to: 1, slots: [0, 2, 4, 6, 8, 10, 12, 14], timeout: 20s }
settle: { stable_for: 2s, timeout: 10s }
drain_timeout: 8s
expect:
  checks: all
  exit: 7
  violates: [receipt-regress]
