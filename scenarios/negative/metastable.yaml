# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: metastable
description: >-
  Must fail. Without overload protections or client back-off, a spike of a few seconds causes a collapse that persists
  at a load the service handled before.
seed: 1
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  shards: 1
  capacity: 40/s
  disable_protections: [deadlines, priorities, admission]
load:
  - send: { users: 20, devices: 1, size: 256B }
    rate: 24/s
    retry: { attempts: 4, back_off: false, budget: false }
    timeout: 1s
steady_state: { for: 5s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 0s
    load: { factor: 5 }
    heal_after: 8s
# Longer than the budget plus `stable_for`, so that the run shows the budget to be exceeded.
settle: { stable_for: 2s, timeout: 21s }
drain_timeout: 15s
expect:
  recovery:
    - send.time_to_recover_after_heal < 15s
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
