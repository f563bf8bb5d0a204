# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: backup-while-serving
description: >-
  A throttled backup that follows the log is taken under load and read back. A second backup aborts when its source node
  is killed, and a third completes although its controller is killed.
seed: 1
system: { kind: messaging, nodes: 3, shards: 3 }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 20/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    backup: { throttle: { bytes_per_second: 65536 }, follow: 2s, timeout: 40s }
  - when: { event: steady, timeout: 20s }
    backup:
      on: { node: n2 }
      throttle: { bytes_per_second: 16384 }
      interrupt: { at: copying, with: { kill: source }, heal_after: 2s }
      expect_outcome: aborted
  - when: { event: steady, timeout: 20s }
    backup:
      follow: 1s
      interrupt: { at: following, with: { kill: controller } }
      expect_outcome: completed
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 8s
expect:
  recovery:
    - send.worst_gap < 1500ms
    - send.time_to_recover_after_heal < 8s
  slo: ["send.success >= 95%"]
  checks: all
