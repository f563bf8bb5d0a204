# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: drain-node
description: >-
  A node is drained under write load, and killed when a third of its replicas have moved. It restarts, the drain
  completes, and nothing is lost.
seed: 1
system: { kind: messaging, nodes: 4, shards: 4, replicas: 3 }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 20/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    drain:
      on: { node: n2 }
      interrupt: { at: 33%, with: { kill: source }, heal_after: 3s }
      expect_outcome: completed
      timeout: 40s
settle: { stable_for: 4s, timeout: 20s }
drain_timeout: 8s
expect:
  recovery:
    - send.worst_gap < 1500ms
    - send[fault:1-drain-interrupt].time_to_recover < 8s
  slo: ["send.success >= 95%"]
  checks: all
