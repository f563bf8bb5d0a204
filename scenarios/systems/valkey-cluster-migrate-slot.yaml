version: 2
name: valkey-cluster-migrate-slot
description: The slot that holds the logs of shard 0 moves to another primary under load. No confirmed key is lost.
system: { preset: valkey-cluster }
steps:
  - { at: 1s, exec: { on: { leader_of: { shard: 1 } }, command: [sh, -c, "sh migrate 0 && sleep 1"] } }
expect:
  recovery: ["put.worst_gap < 3s"]
