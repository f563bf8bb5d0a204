# See docs/linearizability.md.
version: 2
name: valkey-register-partition
description: A primary that is cut off keeps taking writes, which are gone after the failover.
system: { preset: valkey }
load: [{ register: { keys: 2, reads: linearizable }, rate: 100/s }]
steady_state: { require: ["register.success >= 99%", "register.p99 < 250ms"] }
steps:
  - { at: 1s, isolate: { target: leader }, heal_after: 6s }
expect:
  exit: 7
  violates: [linearizable]
