# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: expire-after-surge
description: Must fail. A leader whose clock is behind deletes the messages of a surge 3 s late, when the rate is low again.
system: { kind: messaging, nodes: 3, shards: 1, inject_bug: expire-by-own-clock }
load:
  - { send: { users: 4 }, rate: 20/s, retry: { attempts: 8, base: 50ms, cap: 1s } }
  - { self_destruct: { users: 4, after: 10s }, rate: 10/s }
steady_state: { require: ["send.p99 < 1s"] }
steps:
  - { at: 0s, load: { factor: 10 }, heal_after: 5s }
  - { at: 13s, clock_jump: { target: leader, offset: -3s } }
  - { at: 30s, load: { factor: 1.1 }, heal_after: 1s } # keeps the load going
expect:
  exit: 7
  violates: [late-expiry]
