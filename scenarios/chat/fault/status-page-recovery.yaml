# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: status-page-recovery
description: >-
  The peer network is cut for 5 s, and the status page reports it. The page reports healthy only once all users are back
  and no delivery is pending.
seed: 1
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  shards: 2
  login_limit: 120/s
  gateways: 1
  discovery: { ttl: 1s, negative_ttl: 1s, health_rule: fail_static }
  status_page: { backlog_threshold: 500 }
load:
  - send: { users: 100, devices: 2, size: 256B }
    rate: 60/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 20/s
steady_state: { for: 6s, timeout: 25s, require: ["send.success >= 99%", "send.p99 < 1s", "deliver.p99 < 1s"] }
steps:
  - at: 1s
    partition: { all_nodes: true, plane: peer }
    heal_after: 5s
# Longer than the status page waits before it reports healthy, so that users are still connected when it does.
settle: { stable_for: 8s, timeout: 30s }
drain_timeout: 10s
expect:
  recovery:
    - deliver.time_to_full_recovery < 5s
    - deliver.all_clear < 8s
    - send.relapses < 3
  checks: all
