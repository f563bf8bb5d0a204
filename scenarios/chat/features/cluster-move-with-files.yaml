# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: cluster-move-with-files
description: A cluster move would leave the files behind. It is aborted, although the placement leader holds none.
system: { kind: messaging, nodes: 3, spares: 6, shards: 1, replicas: 3 }
load:
  - { send: { users: 4 }, rate: 10/s, retry: { attempts: 8, base: 50ms, cap: 1s } }
  - { file: { users: 1, size: 1KiB, count: 3 }, rate: 10/s, retry: { attempts: 8, base: 50ms, cap: 1s } }
steady_state: { require: ["send.p99 < 1s", "deliver.p99 < 1s", "file.p99 < 1s"] }
status_interval: 200ms
steps:
  - { at: 0s, migrate: { shards: all, to: { nodes: [n4, n5, n6] } } }
  - { at: 7s, move_cluster: { to: { nodes: [n7, n8, n9] }, expect_outcome: aborted, timeout: 2m } }
