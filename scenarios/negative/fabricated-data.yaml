# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: fabricated-data
description: >-
  Must fail. The service delivers unsent, rejected and misattributed messages, stores messages twice, reverts receipts,
  and has a diverged replica.
seed: 1
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  shards: 2
  inject_bug: [invent, refuse-stored, misattribute, store-twice, regress-receipts, diverge]
load:
  - send: { users: 20, devices: 2 }
    rate: 80/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
  - receipt: {}
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
# One send in 100 is rejected.
steady_state: { for: 2s, timeout: 20s, require: ["send.success >= 90%", "send.p99 < 1s"] }
steps:
  - at: 1s
    kill: { leader_of: { shard: 0 } }
    heal_after: 2s
settle: { stable_for: 1s, timeout: 5s }
drain_timeout: 3s
expect:
  checks: all
  exit: 7
  violates: [phantom, aborted-read, misattributed, duplicate-stored, receipt-regress, consensus]
