# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: gigabyte-file
description: A file of 1 GiB is uploaded through a leader kill and a move to other servers, and downloaded with the same hash.
system: { kind: messaging, nodes: 3, spares: 3, shards: 1, replicas: 3 }
load:
  - { send: { users: 10 }, rate: 50/s, probe: 50/s, retry: &retry { attempts: 8, base: 50ms, cap: 1s } }
  - { file: { users: 1, size: 1GiB, count: 1 }, rate: 60/s, retry: *retry }
steady_state:
  require: ["send.success >= 99%", "send.p99 < 1s", "file.success >= 99%", "file.p99 < 1s", "deliver.p99 < 1s"]
steps:
  - { at: 2s, kill: leader, heal_after: 3s }
  - { at: 12s, migrate: { shards: all, to: { nodes: [n4, n5, n6] }, timeout: 3m } }
expect:
  recovery: ["file[fault:1-kill].worst_gap < 2s", "send.worst_gap < 2s"]
  slo: ["send.success >= 99%"]
