# See docs/linearizability.md.
version: 2
name: valkey-register
description: The primary alone is linearizable while its replica lags.
system: { preset: valkey }
load: [{ register: { keys: 2, reads: linearizable }, rate: 100/s }]
steady_state: { require: ["register.success >= 99%", "register.p99 < 250ms"] }
steps:
  - { at: 1s, delay: { from: leader, to: any_follower, delay: 300ms }, heal_after: 3s }
