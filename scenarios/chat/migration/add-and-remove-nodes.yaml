# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: add-and-remove-nodes
description: >-
  Two spare nodes join under load. One receives specific shards, replicas are rebalanced, and both get their full share
  although the controller is killed. Finally one node is removed.
seed: 1
system: { kind: messaging, nodes: 3, spares: 2, shards: 4, replicas: 3 }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 20/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    migrate: { shards: [0, 1], from: { node: n1 }, to: { node: n4 } }
  - when: { event: steady, timeout: 30s }
    rebalance: {}
  - when: { event: steady, timeout: 30s }
    add_nodes:
      nodes: [n4, n5]
      throttle: { moves_max: 2 }
      interrupt: { at: 50%, with: { kill: controller } }
      expect_outcome: completed
  - when: { event: steady, timeout: 30s }
    remove_nodes: { nodes: [n4] }
settle: { stable_for: 4s, timeout: 20s }
drain_timeout: 8s
expect:
  recovery:
    - send.worst_gap < 2s
    - send.time_to_recover_after_heal < 8s
  slo: ["send.success >= 95%"]
  checks: all
