# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: whatsapp-2014-migration-aborted
description: >-
  The migration of whatsapp-2014-migration for all shards, aborted after a third of the replicas. The shards serve
  throughout, and users are unaffected.
scope:
  covered:
    - a move that is under way is undone, and the finished moves stay in place
  not_covered:
    - an operator that detects user impact by itself
seed: 20140222
# Same as outages/whatsapp-2014-migration.yaml, except for the steps.
system:
  kind: messaging
  nodes: 3
  spares: 3
  shards: 4
  replicas: 3
  login_limit: 195/s
  stale_reader: true
load:
  - send: { users: 300, devices: 2, size: 256B }
    rate: 60/s
    retry: { attempts: 5, base: 100ms, cap: 2s }
    timeout: 2s
    probe: 20/s
steady_state:
  for: 8s
  timeout: 30s
  require: ["send.success >= 99%", "send.p99 < 1s"]
steps:
  - at: 0s
    migrate:
      shards: [0, 1, 2, 3]
      to: { nodes: [n4, n5, n6] }
      throttle: { bytes_per_second: 262144 }
      interrupt: { at: 33%, with: abort }
      expect_outcome: aborted
      timeout: 25s
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
validity: { lag_p99: 5ms }
expect:
  slo: ["send.success >= 99%"]
  recovery:
    - send.worst_gap < 1s
    - deliver.drained < 3s
  checks: all
