# See docs/systems/patroni.md. The control is patroni-sync-partition.yaml.
version: 2
name: patroni-async-partition
description: A primary with asynchronous standbys is cut off. What it commits until Patroni demotes it is lost.
seed: 1
system: { preset: patroni, env: { SYNCHRONOUS_MODE: "false" } }
steps:
  - { at: 1s, isolate: { target: leader, plane: peer }, heal_after: 40s }
expect:
  exit: 7
  violates: [lost-acked]
