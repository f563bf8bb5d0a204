# yaml-language-server: $schema=../scenario.schema.json
# Needs `etcd-3.4` and `etcd-3.5`, which `firedrill-install` provides.
version: 2
name: etcd-upgrade
description: etcd is upgraded from 3.4 to 3.5 under load. The first member is rolled back once, and then all are upgraded.
system:
  preset: etcd
  release: "3.4"
  releases:
    "3.4": { program: etcd-3.4 }
    "3.5": { program: etcd-3.5 }
steps:
  - at: 500ms
    upgrade: { to: "3.5", on: { node: n1 }, batch: 100%, gate: none }
  # A rollback is possible only until the last member has been upgraded.
  - when: { event: steady, timeout: 30s }
    rollback: { to: "3.4", on: { node: n1 }, batch: 100%, gate: none }
  - when: { event: steady, timeout: 30s }
    upgrade:
      to: "3.5"
      batch: 33%
      gate: { health: { require: ["put.success >= 95%"], for: 1s, timeout: 10s } }
expect:
  # A hand-over must be faster than the shortest election.
  operations: ["operation.cut_over_gap < 1s", "operation.failed < 1"]
