# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: pins-and-stories
description: Pinned chats and stories are the same on all devices through an upgrade, its rollback and a partition.
system: { kind: messaging, nodes: 3, shards: 2, release: "1", finalize: false }
load:
  - { send: { users: 10 }, rate: 20/s, probe: 10/s, retry: &retry { attempts: 8, base: 50ms, cap: 1s } }
  - { pin: { users: 4, devices: 2 }, rate: 10/s, retry: *retry }
  - { story: { users: 4, devices: 2 }, rate: 10/s, retry: *retry }
steady_state:
  require: ["send.success >= 99%", "send.p99 < 1s", "pin.success >= 99%", "pin.p99 < 1s", "story.success >= 99%", "story.p99 < 1s", "deliver.p99 < 1s"]
steps:
  - { at: 0s, upgrade: { to: "2", gate: none } }
  - { at: 8s, rollback: { to: "1", gate: none } }
  - { at: 16s, isolate: { target: leader }, heal_after: 3s }
expect:
  recovery: ["pin.worst_gap < 4s", "story.worst_gap < 4s"]
