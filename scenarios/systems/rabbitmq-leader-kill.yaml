# See docs/systems/rabbitmq.md.
version: 2
name: rabbitmq-leader-kill
description: The leader of a quorum queue is killed. Publishes resume, and every confirmed one is delivered.
seed: 1
system: { preset: rabbitmq }
steps:
  - at: 1s
    kill: leader
    heal_after: 6s
expect:
  # The other nodes notice the closed connection at once.
  recovery: ["put.worst_gap < 5s"]
  checks: all
