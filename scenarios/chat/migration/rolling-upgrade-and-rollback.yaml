# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: rolling-upgrade-and-rollback
description: >-
  Nodes are upgraded from protocol version 1 to 2, zone by zone with a health gate, and then rolled back. The controller
  is killed halfway through the upgrade.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 3, release: "1", finalize: false }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 50/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    upgrade:
      to: "2"
      batch: zone
      gate: { health: { require: ["send.success >= 95%"], for: 1s, timeout: 8s } }
      interrupt: { at: 50%, with: { kill: controller } }
      expect_outcome: completed
  - at: 25s
    rollback: { to: "1", gate: none }
settle: { stable_for: 2s, timeout: 12s }
drain_timeout: 8s
expect:
  recovery:
    - send.worst_gap < 1500ms
    - send.time_to_recover_after_heal < 6s
  slo: ["send.success >= 95%"]
  checks: all
