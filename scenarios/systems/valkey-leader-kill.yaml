# yaml-language-server: $schema=../scenario.schema.json
# See docs/systems/valkey.md.
version: 2
name: valkey-leader-kill
description: The primary is killed, the sentinels promote the replica, and the old primary returns as a replica.
system: { preset: valkey }
steps:
  - at: 1s
    kill: leader
    heal_after: 8s
expect:
  # Shorter than the kill, so only a failover can meet it.
  recovery: ["put.worst_gap < 7s"]
