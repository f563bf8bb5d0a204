# See docs/linearizability.md.
version: 2
name: nats-direct-get
description: A follower that lags answers direct gets with old values.
system: { preset: nats, guarantee: null }
load: [{ register: { keys: 2, reads: local }, rate: 100/s }]
steady_state: { require: ["register.success >= 99%", "register.p99 < 250ms"] }
steps:
  - { at: 1s, delay: { from: leader, to: any_follower, delay: 300ms }, heal_after: 3s }
expect:
  exit: 7
  violates: [linearizable]
