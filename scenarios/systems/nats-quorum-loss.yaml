# See docs/systems/nats.md.
version: 2
name: nats-quorum-loss
description: Two of three JetStream servers are killed. The third still accepts connections, but no publish succeeds, so this exits with 6.
seed: 1
system: { preset: nats }
steps:
  - at: 1s
    kill: { nodes: [n1, n2] }
    heal_after: 5s
expect:
  recovery: ["put.downtime < 1s"]
  checks: all
  exit: 6
