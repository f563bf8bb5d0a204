# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: bad-build-rolled-back
description: >-
  A build that opens the app but cannot send reaches the first nodes. The health gate fails, the nodes are rolled back,
  and most users are unaffected.
seed: 1
system: { kind: messaging, nodes: 3, shards: 6 }
load:
  - send: { users: 60, devices: 1, size: 256B }
    rate: 40/s
    retry: { attempts: 3, base: 20ms, cap: 200ms }
    timeout: 1s
    probe: 50/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    upgrade:
      to: "2-bad"
      batch: 33%
      gate: { health: { require: ["send.success >= 98%"], for: 1s, timeout: 3s } }
      on_failure: rollback
      expect_outcome: aborted
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 8s
expect:
  recovery:
    - send.time_to_recover_after_heal < 3s
  slo: ["send.success >= 70%"]
  checks: all
