# yaml-language-server: $schema=../scenario.schema.json
# See docs/experiments.md.
version: 2
name: etcd-election
description: The leader of etcd is killed once, under a light load whose timeout is too short to hide the election.
system: { preset: etcd }
load:
  - { put: { keys: 4, size: 256B }, rate: 20/s, probe: 30/s, timeout: 300ms }
status_interval: 200ms
steps:
  - { at: 500ms, kill: leader, heal_after: 6s }
expect:
  # Shorter than the kill, so only a failover can meet it.
  recovery: ["put.worst_gap < 5s"]
