# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: expire-late-among-many
description: Must fail. A leader whose clock is ahead deletes some of 100 users' messages early. Others are still there after the load has ended.
system: { kind: messaging, nodes: 3, shards: 1, inject_bug: expire-by-own-clock }
load:
  - { send: { users: 4 }, rate: 20/s, retry: &retry { attempts: 8, base: 50ms, cap: 1s } }
  - { self_destruct: { users: 100, after: 3s }, rate: 10/s, retry: *retry }
  - { self_destruct: { users: 2, after: 30s }, rate: 10/s, retry: *retry }
steady_state: { require: ["send.p99 < 1s", "deliver.p99 < 1s", "self_destruct.p99 < 1s"] }
steps:
  - { at: 2s, clock_skew: { target: leader, offset: +2s }, heal_after: 5s }
expect:
  exit: 7
  violates: [early-expiry, late-expiry]
