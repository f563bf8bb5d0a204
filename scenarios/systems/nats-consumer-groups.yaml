# See docs/systems/nats.md.
version: 2
name: nats-consumer-groups
description: A node is killed while four consumer groups have a member on each node. Each group gets every message of its topic.
seed: 1
system: { preset: nats }
load:
  - { send: { users: 4, topics: 2, devices: 3, consumer_groups: true }, rate: 40/s, probe: 20/s }
steady_state: { require: ["send.success >= 99%", "deliver.success >= 99%", "deliver.p99 < 1s"] }
steps:
  - at: 1s
    kill: leader
    heal_after: 20s
