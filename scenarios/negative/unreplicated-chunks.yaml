# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: unreplicated-chunks
description: Must fail. Only the leader stores an upload, so that begins again after a failover.
system: { kind: messaging, nodes: 3, shards: 1, inject_bug: unreplicated-files }
load:
  - { send: { users: 10 }, rate: 20/s, probe: 10/s, retry: &retry { attempts: 8, base: 50ms, cap: 1s } }
  - { file: { users: 1, size: 12MiB, count: 1 }, rate: 10/s, retry: *retry }
steady_state:
  require: ["send.success >= 99%", "send.p99 < 1s", "file.success >= 99%", "file.p99 < 1s", "deliver.p99 < 1s"]
steps:
  - { at: 0s, kill: leader, heal_after: 2s }
expect:
  exit: 7
  violates: [file-integrity]
