# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: expire-by-own-clock
description: Must fail. A leader whose clock is a day ahead deletes messages and stories early. Those that it accepts meanwhile last too long.
system: { kind: messaging, nodes: 3, shards: 1, inject_bug: expire-by-own-clock }
load:
  - { send: { users: 10 }, rate: 20/s, probe: 10/s, retry: &retry { attempts: 8, base: 50ms, cap: 1s } }
  - { self_destruct: { users: 4, after: 4s }, rate: 20/s, retry: *retry }
  - { story: { users: 4, devices: 2 }, rate: 10/s, retry: *retry }
steady_state:
  require: ["send.success >= 99%", "send.p99 < 1s", "self_destruct.success >= 99%", "self_destruct.p99 < 1s", "story.success >= 99%", "story.p99 < 1s", "deliver.p99 < 1s"]
steps:
  - { at: 0s, clock_skew: { target: leader, offset: +24h }, heal_after: 3s }
expect:
  exit: 7
  violates: [early-expiry, late-expiry]
