# See docs/linearizability.md.
version: 2
name: etcd-register
description: Linearizable reads stay current while a follower lags and while the leader is cut off.
system: { preset: etcd }
load: [{ register: { keys: 2, reads: linearizable }, rate: 100/s }]
steady_state: { require: ["register.success >= 99%", "register.p99 < 250ms"] }
steps:
  - { at: 1s, delay: { from: leader, to: any_follower, delay: 300ms }, heal_after: 3s }
  - { when: { event: recovered, timeout: 60s }, isolate: { target: leader }, heal_after: 4s }
