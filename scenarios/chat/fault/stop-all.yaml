# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: stop-all
description: >-
  Everything stops at once and restarts in order, nodes first and then one gateway at a time. No acknowledged message is
  lost, and every session reconnects.
seed: 1
system:
  kind: messaging
  nodes: 3
  zones: [a, b]
  shards: 2
  login_limit: 400/s
  gateways: 1
  discovery: { ttl: 500ms, negative_ttl: 500ms }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 60/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 20/s
steady_state: { for: 3s, timeout: 15s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    stop_all: { start: [nodes, gateways], pause: 500ms }
    heal_after: 2s
settle: { stable_for: 2s, timeout: 12s }
drain_timeout: 8s
expect:
  recovery:
    - send.time_to_first_success_after_heal < 1s
    - send.time_to_recover_after_heal < 2s
    - deliver.sessions_back < 3s
    - deliver.drained < 3s
  checks: all
