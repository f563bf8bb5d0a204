# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: restore-into-empty-cluster
description: >-
  A backup follows the log until users stop sending, and then all nodes and disks are lost. A throttled restore recovers
  every acknowledged message, although its controller is killed.
seed: 1
system: { kind: messaging, nodes: 3, shards: 3 }
load:
  - send: { users: 30, devices: 2, size: 256B }
    # Sending pauses before the backup ends and resumes after the restore, so the backup's log has every message.
    rate: { steps: [{ rate: 40/s, for: 13s }, { rate: 0.01/s, for: 24s }, { rate: 40/s, for: 10s }] }
    retry: { attempts: 8, base: 50ms, cap: 2s }
    timeout: 2s
steady_state: { for: 3s, timeout: 8s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    backup: { throttle: { bytes_per_second: 262144 }, follow: 11s }
  - at: 15s
    restore:
      throttle: { bytes_per_second: 524288 }
      interrupt: { at: 34%, with: { kill: controller } }
  - at: 36s
    load: { factor: 2 }
    heal_after: 3s
settle: { stable_for: 2s, timeout: 20s }
drain_timeout: 10s
expect:
  recovery:
    - send.time_to_recover_after_heal < 5s
  slo: ["send.success >= 95%"]
  checks: all
