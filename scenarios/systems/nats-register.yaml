# See docs/linearizability.md.
version: 2
name: nats-register
description: Reads from a bucket's leader stay current while a follower lags and when the leader is killed.
system: { preset: nats, guarantee: null }
load: [{ register: { keys: 2, reads: linearizable }, rate: 100/s }]
steady_state: { require: ["register.success >= 99%", "register.p99 < 250ms"] }
steps:
  - { at: 1s, delay: { from: leader, to: any_follower, delay: 300ms }, heal_after: 3s }
  - { when: { event: recovered, timeout: 60s }, kill: leader, heal_after: 10s }
