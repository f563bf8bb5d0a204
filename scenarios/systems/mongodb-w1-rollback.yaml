# See docs/systems/mongodb.md. The control is mongodb-majority.yaml.
version: 2
name: mongodb-w1-rollback
description: "A primary is cut off from its secondaries. What it acknowledges with w: 1 until it steps down is rolled back."
seed: 1
system: { preset: mongodb, driver: [firedrill-driver-mongodb, --w, "1"] }
steps:
  - { at: 1s, isolate: { target: leader, plane: peer }, heal_after: 20s }
expect:
  exit: 7
  violates: [lost-acked]
