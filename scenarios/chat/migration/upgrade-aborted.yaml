# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: upgrade-aborted
description: >-
  The operator aborts two operations. An upgrade that has reached one of three zones is rolled back on every node, and
  an unfinished backup leaves nothing behind.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 3, release: "1", finalize: false }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 50/s
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    upgrade:
      to: "2"
      batch: zone
      gate: { health: { require: ["send.success >= 95%"], for: 1s, timeout: 8s } }
      interrupt: { at: 33%, with: abort }
  - when: { event: steady, timeout: 20s }
    backup:
      throttle: { bytes_per_second: 16384 }
      interrupt: { at: copying, with: abort }
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 8s
expect:
  recovery:
    - send.worst_gap < 500ms
  slo: ["send.success >= 95%"]
  checks: all
