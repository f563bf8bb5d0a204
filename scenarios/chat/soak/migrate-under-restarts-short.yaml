# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: migrate-under-restarts-short
description: One minute of migrate-under-restarts.
seed: 1
system: { kind: messaging, nodes: 6, shards: 4, replicas: 3 }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 20/s
    retry: { attempts: 8, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 20/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 2s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 17s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 18s
    restart: { random: 1 }
  - at: 32s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 47s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 48s
    restart: { random: 1 }
settle: { stable_for: 2s, timeout: 20s }
drain_timeout: 15s
expect:
  recovery:
    - send.worst_gap < 2s
    - send.time_to_recover_after_heal < 8s
  slo: ["send.success >= 95%"]
  checks: all
