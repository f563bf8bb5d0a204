# See docs/systems/mongodb.md.
version: 2
name: mongodb-leader-kill
description: The primary is killed. The official client finds the new one by itself, and no write is lost.
seed: 1
system: { preset: mongodb, driver: [firedrill-driver-mongodb, --election-timeout-ms, "2500"] }
steps:
  - at: 1s
    kill: leader
    heal_after: 10s
expect:
  # The budget is shorter than the kill, so only a failover can meet it.
  recovery: ["put.worst_gap < 9s"]
  checks: all
