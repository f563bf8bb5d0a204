# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: rebuild-lost-node
description: >-
  A node loses its disk, and wiping another is refused until its replicas are rebuilt. A spare replaces it under load.
seed: 1
system: { kind: messaging, nodes: 3, spares: 1, shards: 3, replicas: 3 }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 40/s
    retry: { attempts: 8, base: 50ms, cap: 2s }
    timeout: 2s
    probe: 20/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    wipe: { on: { node: n3 } }
  - when: { event: steady, timeout: 20s }
    wipe: { on: { node: n2 }, refused: true }
  - when: { event: steady, timeout: 20s }
    migrate: { shards: all, from: { node: n3 }, to: { node: n4 }, throttle: { bytes_per_second: 1048576 }, timeout: 30s }
settle: { stable_for: 3s, timeout: 20s }
drain_timeout: 8s
expect:
  recovery:
    - send.worst_gap < 4s
    - send.time_to_recover_after_heal < 8s
  slo: ["send.success >= 90%"]
  checks: all
