# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: two-wrong-clocks
description: Two clocks are an hour ahead, one after the other. They do not form a majority, so nothing expires early.
system: { kind: messaging, nodes: 3, shards: 1 }
load:
  - { send: { users: 4 }, rate: 10/s, retry: { attempts: 8, base: 50ms, cap: 1s } }
  - { self_destruct: { users: 2, after: 30m }, rate: 10/s, retry: { attempts: 8, base: 50ms, cap: 1s } }
steady_state: { require: ["send.p99 < 1s", "deliver.p99 < 1s", "self_destruct.p99 < 1s"] }
steps:
  - { at: 0s, clock_skew: { target: { node: n2 }, offset: +1h }, heal_after: 2s }
  - { at: 1s, isolate: { target: { node: n2 } }, heal_after: 6s }
  - { at: 4s, clock_skew: { target: { node: n3 }, offset: +1h }, heal_after: 2s }
