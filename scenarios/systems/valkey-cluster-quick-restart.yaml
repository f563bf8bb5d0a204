version: 2
name: valkey-cluster-quick-restart
description: A primary without an append-only file is killed and returns before a failover. It is empty, and so its replica becomes empty too.
system: { preset: valkey-cluster }
steps:
  - { at: 1s, kill: { leader_of: { shard: 0 } }, heal_after: 500ms }
expect:
  exit: 7
  violates: [lost-acked]
