# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: files
description: Files keep their hash through a leader kill, a power loss and a move of all replicas to other servers.
system: { kind: messaging, nodes: 3, spares: 3, shards: 2, replicas: 3 }
load:
  - { send: { users: 10 }, rate: 20/s, probe: 10/s, retry: &retry { attempts: 8, base: 50ms, cap: 1s } }
  - { file: { users: 2, size: 1000KiB, count: 20 }, rate: 12/s, retry: *retry }
steady_state:
  require: ["send.success >= 99%", "send.p99 < 1s", "file.success >= 99%", "file.p99 < 1s", "deliver.p99 < 1s"]
steps:
  - { at: 0s, kill: leader, heal_after: 2s }
  - { at: 5s, power_loss: all, heal_after: 1s }
  - { at: 10s, migrate: { shards: all, to: { nodes: [n4, n5, n6] }, timeout: 3m } }
expect:
  recovery: ["file.worst_gap < 5s"]
