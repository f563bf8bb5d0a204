# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: expire-slightly-early
description: Must fail. A leader whose clock is ahead deletes messages 700 ms early, behind a slow network.
system: { kind: messaging, nodes: 3, shards: 1, inject_bug: expire-by-own-clock }
load:
  - { send: { users: 4 }, rate: 20/s, retry: { attempts: 8, base: 50ms, cap: 1s } }
  - { self_destruct: { users: 4, after: 8s }, rate: 100/s }
steady_state: { require: ["send.p99 < 1s"] }
steps:
  - { at: 0s, delay: { from: all, to: all, plane: client, delay: 25ms }, heal_after: 22s }
  - { at: 10s, clock_jump: { target: leader, offset: +700ms } }
expect:
  exit: 7
  violates: [early-expiry]
