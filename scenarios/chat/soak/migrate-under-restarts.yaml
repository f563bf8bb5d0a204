# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: migrate-under-restarts
description: >-
  For ten minutes, all shards move back and forth between two halves of the nodes under load, while a random node
  restarts every 30 s. Each migration completes or aborts, and nothing is lost.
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
  - at: 62s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 77s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 78s
    restart: { random: 1 }
  - at: 92s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 107s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 108s
    restart: { random: 1 }
  - at: 122s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 137s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 138s
    restart: { random: 1 }
  - at: 152s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 167s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 168s
    restart: { random: 1 }
  - at: 182s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 197s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 198s
    restart: { random: 1 }
  - at: 212s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 227s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 228s
    restart: { random: 1 }
  - at: 242s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 257s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 258s
    restart: { random: 1 }
  - at: 272s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 287s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 288s
    restart: { random: 1 }
  - at: 302s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 317s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 318s
    restart: { random: 1 }
  - at: 332s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 347s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 348s
    restart: { random: 1 }
  - at: 362s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 377s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 378s
    restart: { random: 1 }
  - at: 392s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 407s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 408s
    restart: { random: 1 }
  - at: 422s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 437s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 438s
    restart: { random: 1 }
  - at: 452s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 467s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 468s
    restart: { random: 1 }
  - at: 482s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 497s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 498s
    restart: { random: 1 }
  - at: 512s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 527s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 528s
    restart: { random: 1 }
  - at: 542s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 557s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 558s
    restart: { random: 1 }
  - at: 572s
    migrate: { shards: all, to: { nodes: [n4, n5, n6] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 587s
    migrate: { shards: all, to: { nodes: [n1, n2, n3] }, expect_outcome: completed_or_aborted, timeout: 25s }
  - at: 588s
    restart: { random: 1 }
settle: { stable_for: 2s, timeout: 20s }
drain_timeout: 15s
expect:
  recovery:
    - send.worst_gap < 3s
    - send.time_to_recover_after_heal < 8s
  slo: ["send.success >= 95%"]
  checks: all
