# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: expire-beside-dead-shard
description: Must fail. A leader whose clock is behind keeps messages too long, while another shard has no quorum.
system: { kind: messaging, nodes: 6, shards: 2, replicas: 3, inject_bug: expire-by-own-clock }
load:
  - { send: { users: 2 }, rate: 10/s, retry: { attempts: 8, base: 50ms, cap: 1s } }
  - { self_destruct: { users: 8, after: 10s }, rate: 60/s }
steady_state: { require: ["send.p99 < 1s"] }
steps:
  - { at: 6s, load: { factor: 0.02 }, heal_after: 27s }
  - { at: 6500ms, kill: { followers_of: { shard: 0 } }, heal_after: 25s }
  - { at: 13s, isolate: { target: { leader_of: { shard: 1 } }, plane: client }, heal_after: 7s }
  - { at: 14s, clock_skew: { target: { leader_of: { shard: 1 } }, offset: -10s }, heal_after: 16s }
expect:
  exit: 7
  violates: [late-expiry]
