# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: unreliable-peers
description: >-
  One in ten messages between nodes is lost, duplicated or reordered, while a follower falls behind the log, a replica
  moves and all nodes lose power. Every acknowledged message survives.
seed: 1
system: { kind: messaging, nodes: 3, spares: 1, shards: 2, message_fault_percent: 10, small_log: true }
load:
  - send: { users: 6, devices: 1, size: 64B }
    rate: 20/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
# The message faults never end, and they delay a few operations in every hundred by up to 0.5 s. A steady phase of 2 s is too short
# to show that, so the latency limits are stated here and not derived.
steady_state: { for: 2s, timeout: 30s, require: ["send.success >= 95%", "send.p99 < 1s", "deliver.p99 < 1s"] }
steps:
  - { at: 0s, kill: any_follower, heal_after: 2s }
  - { at: 4s, add_nodes: { nodes: [n4] } }
  - { at: 12s, power_loss: all, heal_after: 500ms }
settle: { stable_for: 2s, timeout: 30s }
drain_timeout: 10s
expect:
  recovery:
    - send.time_to_first_success_after_heal < 5s
  checks: all
