# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: drain-and-return-zone
description: >-
  A zone is drained, then undrained in two stages. The controller is killed halfway through the undrain, and no step is
  repeated.
seed: 1
system: { kind: messaging, nodes: 6, zones: [a, b, c], shards: 3, replicas: 3 }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 20/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    drain: { on: { zone: c }, throttle: { moves_max: 2 } }
  - when: { event: steady, timeout: 45s }
    undrain_zone:
      zone: c
      stages: 2
      pause: 500ms
      interrupt: { at: 50%, with: { kill: controller } }
      expect_outcome: completed
settle: { stable_for: 4s, timeout: 20s }
drain_timeout: 8s
expect:
  recovery:
    - send.worst_gap < 1500ms
    - send.time_to_recover_after_heal < 8s
  slo: ["send.success >= 95%"]
  checks: all
