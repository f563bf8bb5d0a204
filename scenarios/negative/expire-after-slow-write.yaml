# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: expire-after-slow-write
description: Must fail. A leader whose clock is ahead deletes messages 950 ms early, after a slow network has delayed their writes.
system: { kind: messaging, nodes: 3, shards: 1, inject_bug: expire-by-own-clock }
load:
  - { send: { users: 2 }, rate: 10/s, retry: &r { attempts: 8, base: 50ms, cap: 1s } }
  - { self_destruct: { users: 2, after: 4s }, rate: 8/s, retry: *r }
steady_state: { require: ["send.p99 < 1s"] }
steps:
  - { at: 0s, load: { factor: 6 }, heal_after: 2s }
  - { at: 6s, delay: { from: all, to: all, plane: client, delay: 250ms }, heal_after: 4s }
  - { at: 10s, clock_jump: { target: leader, offset: +950ms } }
expect:
  exit: 7
  violates: [early-expiry]
