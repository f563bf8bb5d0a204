# See docs/systems/patroni.md. This is the control of patroni-async-partition.yaml.
version: 2
name: patroni-sync-partition
description: A primary with a synchronous standby is cut off. It acknowledges nothing meanwhile, so nothing is lost.
seed: 1
system: { preset: patroni }
steps:
  - { at: 1s, isolate: { target: leader, plane: peer }, heal_after: 40s }
expect:
  checks: all
