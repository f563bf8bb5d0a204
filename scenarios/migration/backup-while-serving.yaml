# yaml-language-server: $schema=../scenario.schema.json
version: 1
name: backup-while-serving
about: A backup is taken while people talk, slowly and with the log behind it, and its files are read back; of two more, one loses the node that writes it in the middle and is none, and the other loses whoever directs it and is whole.
seed: 1
system: { kind: messaging, nodes: 3, shards: 3 }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 20/s
steady_state: { for: 4s, within: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    backup: { throttle: { bytes_per_second: 65536 }, follow: 2s, within: 40s }
  - when: { event: steady, within: 20s }
    backup:
      on: { node: n2 }
      throttle: { bytes_per_second: 16384 }
      interrupt: { at: copying, with: { kill: source }, back_after: 2s }
      ends: aborted
  - when: { event: steady, within: 20s }
    backup:
      follow: 1s
      interrupt: { at: following, with: { kill: controller } }
      ends: completed
settle: { hold: 2s, within: 15s }
drain_within: 8s
expect:
  recovery:
    - send.worst_gap < 1500ms
    - send.steady_after_heal < 8s
  slo: ["send.success >= 95%"]
  promises: all
