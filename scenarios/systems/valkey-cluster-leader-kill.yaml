version: 2
name: valkey-cluster-leader-kill
description: A primary is killed for longer than the node timeout. Its replica takes over, WAIT confirms writes again once it has a replica itself, and no confirmed key is lost.
system: { preset: valkey-cluster }
steps:
  - { at: 1s, kill: { leader_of: { shard: 0 } }, heal_after: 10s }
