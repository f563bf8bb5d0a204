# See docs/systems/rabbitmq.md.
version: 2
name: rabbitmq-subscribers
description: A node is killed while 12 subscribers of three topics each have a quorum queue. All get every message.
seed: 1
system: { preset: rabbitmq }
load:
  - { send: { users: 12, topics: 3 }, rate: 20/s, probe: 10/s }
steady_state: { require: ["send.success >= 99%", "deliver.success >= 99%", "deliver.p99 < 1s"] }
steps:
  - at: 1s
    kill: leader
    heal_after: 10s
expect:
  recovery: ["send.worst_gap < 9s"]
  checks: all
