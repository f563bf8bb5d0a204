# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: move-replica
description: >-
  A shard's leader replica moves to a new node under write load, and another leader is killed. Each shard always has one
  owner, and nothing is lost.
seed: 1
system: { kind: messaging, nodes: 4, shards: 2, replicas: 3 }
load:
  - send: { users: 60, devices: 2, size: 256B }
    rate: 100/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 50/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    move_replica: { shard: 0, to: all }
  - at: 6s
    kill: { leader_of: { shard: 1 } }
    heal_after: 2s
settle: { stable_for: 2s, timeout: 12s }
drain_timeout: 8s
expect:
  recovery:
    - send[fault:1-move_replica].worst_gap < 500ms
    - send[fault:2-kill].time_to_first_success < 2s
    - send.time_to_recover < 10s
  checks: all
