# See docs/linearizability.md.
version: 2
name: mongodb-register
description: Linearizable reads and majority writes hold while the primary is cut off and replaced.
system: { preset: mongodb, guarantee: null }
load: [{ register: { keys: 2, reads: linearizable }, rate: 100/s }]
steady_state: { require: ["register.success >= 99%", "register.p99 < 250ms"] }
steps:
  - { at: 1s, isolate: { target: leader }, heal_after: 18s }
