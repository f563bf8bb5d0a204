# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: meta-2021-metastable
description: >-
  Must fail. Like meta-2021-backbone, but without overload protections or client back-off. After all users return at
  once, the service stays down at a load it handled before.
seed: 2021
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  shards: 1
  capacity: 40/s
  disable_protections: [deadlines, priorities, admission, login_limit]
  gateways: 1
  discovery: { ttl: 830ms, negative_ttl: 830ms, health_rule: "on" }
load:
  - send: { users: 20, devices: 1, size: 256B }
    rate: 24/s
    retry: { attempts: 4, back_off: false, budget: false }
    timeout: 1s
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 0s
    until_repaired:
      partition: { all_nodes: true, plane: peer }
      tools: in_band
      noticed_after: 1s
      on_site_after: 3s
  - at: 6s
    load: { factor: 5 }
    heal_after: 5s
# Longer than the budget plus `stable_for`, so that the run shows the budget to be exceeded.
settle: { stable_for: 2s, timeout: 14s }
drain_timeout: 4s
expect:
  recovery:
    - send.time_to_recover_after_heal < 8s
  # All checks except `liveness`, because not recovering is the expected result.
  checks:
    - lost-acked
    - vanished
    - duplicate-stored
    - duplicate-delivered
    - retry-duplicate
    - phantom
    - corrupted
    - misattributed
    - divergent-order
    - stream-regress
    - consensus
    - assumptions
    - coverage
    - node-exit
  exit: 6
