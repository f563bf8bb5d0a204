# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: whatsapp-2014-storm
description: >-
  Must fail. Like whatsapp-2014-cold-start, but without the restart. The network heals, and the service does not
  recover.
seed: 2014
system:
  kind: messaging
  nodes: 3
  zones: [west, east]
  shards: 1
  gateways: 3
  discovery: { ttl: 500ms, negative_ttl: 500ms }
  registry: { mode: naive, members: 3, queue: 400 }
load:
  - send: { users: 20, devices: 1, size: 256B }
    rate: 30/s
    retry: { attempts: 3, base: 100ms, cap: 1s }
    timeout: 1s
steady_state: { for: 3s, timeout: 15s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 0s
    flap: { partition: { all_nodes: true, plane: peer }, on: 3s, off: 1s, times: 2 }
# Longer than the budget plus `stable_for`, so that the run shows the budget to be exceeded.
settle: { stable_for: 2s, timeout: 14s }
drain_timeout: 3s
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
