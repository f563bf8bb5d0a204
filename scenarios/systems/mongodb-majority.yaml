# See docs/systems/mongodb.md. This is the control of mongodb-w1-rollback.yaml.
version: 2
name: mongodb-majority
description: "A primary is cut off from its secondaries. With w: majority it acknowledges nothing meanwhile, so nothing is lost."
seed: 1
system: { preset: mongodb }
steps:
  - { at: 1s, isolate: { target: leader, plane: peer }, heal_after: 20s }
expect:
  checks: all
