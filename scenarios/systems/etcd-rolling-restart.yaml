# yaml-language-server: $schema=../scenario.schema.json
# Needs `etcdctl`.
version: 2
name: etcd-rolling-restart
description: etcd's leadership is moved by its operator, and then each member is restarted in turn behind a health gate.
system: { preset: etcd }
steps:
  - at: 500ms
    transfer_leader: { to: any_follower }
  - when: { event: steady, timeout: 30s }
    rolling_restart:
      batch: 33%
      gate: { health: { require: ["put.success >= 95%"], for: 1s, timeout: 10s } }
expect:
  # A hand-over must be faster than the shortest election.
  operations: ["operation.cut_over_gap < 1s", "operation.failed < 1"]
