# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: self-destruct
description: Messages expire on time through wrong clocks, a failover to a lagging replica and two kinds of shard move.
system: { kind: messaging, nodes: 3, spares: 1, shards: 2, replicas: 3 }
load:
  - { send: { users: 10 }, rate: 20/s, probe: 10/s, retry: &retry { attempts: 8, base: 50ms, cap: 1s } }
  - { self_destruct: { users: 4, after: 4s }, rate: 20/s, retry: *retry }
  - { self_destruct: { users: 2, after: 1s }, rate: 12/s, retry: *retry }
  - { story: { users: 4, devices: 2 }, rate: 10/s, retry: *retry }
steady_state:
  require: ["send.success >= 99%", "send.p99 < 1s", "self_destruct.success >= 99%", "self_destruct.p99 < 1s", "story.success >= 99%", "story.p99 < 1s", "deliver.p99 < 1s"]
steps:
  - { at: 0s, clock_skew: { target: leader, offset: +24h }, heal_after: 3s }
  - { at: 5s, clock_skew: { target: leader, offset: -1h }, heal_after: 3s }
  - { at: 10s, freeze: any_follower, heal_after: 5s }
  - { at: 15200ms, kill: leader, heal_after: 2s }
  - { at: 20s, split_shard: { shard: 0, to: 1, slots: [0, 2, 4, 6, 8, 10, 12, 14, 16, 18, 20, 22, 24, 26, 28, 30] } }
  - { at: 25s, move_replica: { shard: 1, to: { node: n4 } } }
expect:
  recovery: ["self_destruct.worst_gap < 3s"]
