# See docs/systems/nats.md.
version: 2
name: nats-leader-kill
description: The leader of a JetStream stream is killed. Publishes resume, and every acknowledged one is stored and delivered.
seed: 1
system: { preset: nats }
steps:
  - at: 1s
    kill: leader
    heal_after: 15s
expect:
  # An election takes 4 to 9 s. The budget is shorter than the kill, so only a failover can meet it.
  recovery: ["put.worst_gap < 14s"]
  checks: all
