# yaml-language-server: $schema=../scenario.schema.json
# Needs FUSE; check with `firedrill doctor`.
version: 2
name: etcd-disk-faults
description: The etcd leader's disk is slow, and then fails. The node exits and is restarted, and every acknowledged key survives.
system: { preset: etcd, disk: volatile }
steps:
  - at: 500ms
    disk_delay: { target: leader, delay: 200ms, calls: [fsync] }
    heal_after: 2s
  - at: 6s
    disk_error: { target: leader, calls: [fsync] }
    heal_after: 3s
expect:
  recovery: ["put[fault:2-disk_error].failover < 4s"]
