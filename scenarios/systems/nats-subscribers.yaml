# See docs/systems/nats.md.
version: 2
name: nats-subscribers
description: The leader of a stream is killed while 30 subscribers of three topics each have a consumer. All get every message.
seed: 1
system: { preset: nats }
load:
  - { send: { users: 30, topics: 3 }, rate: 20/s, probe: 20/s }
steady_state: { require: ["send.success >= 99%", "deliver.success >= 99%", "deliver.p99 < 1s"] }
steps:
  - at: 1s
    kill: leader
    heal_after: 20s
expect:
  recovery: ["send.worst_gap < 19s"]
  checks: all
