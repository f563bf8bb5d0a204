# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: rollback-hides-profile
description: Must fail. After a rollback, pinned chats and stories are gone.
system: { kind: messaging, nodes: 3, shards: 1, finalize: false, inject_bug: rollback-hides-profile }
load:
  - { send: { users: 10 }, rate: 20/s, probe: 10/s, retry: &retry { attempts: 8, base: 50ms, cap: 1s } }
  - { pin: { users: 4, devices: 2 }, rate: 10/s, retry: *retry }
  - { story: { users: 4, devices: 2 }, rate: 10/s, retry: *retry }
steady_state:
  require: ["send.success >= 99%", "send.p99 < 1s", "pin.success >= 99%", "pin.p99 < 1s", "story.success >= 99%", "story.p99 < 1s", "deliver.p99 < 1s"]
steps:
  - { at: 2s, rollback: { to: "1", gate: none } }
expect:
  exit: 7
  violates: [pin-convergence, early-expiry]
