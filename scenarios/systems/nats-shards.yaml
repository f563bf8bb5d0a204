# See docs/systems/nats.md.
version: 2
name: nats-shards
description: The keys are spread over three streams, and the leader of one is killed. No acknowledged message is lost.
seed: 1
system: { preset: nats, shards: 3 }
load:
  - { put: { keys: 6, size: 256B }, rate: 100/s, probe: 20/s }
steps:
  - at: 1s
    kill: { leader_of: { shard: 2 } }
    heal_after: 20s
expect:
  recovery: ["put.worst_gap < 19s"]
