# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: discovery-withdraw
description: >-
  The discovery service drops a gateway and returns stale, empty and wrong answers, while gateways are killed and
  frozen. Connected clients stay connected, and the others reconnect afterwards.
seed: 1
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  shards: 2
  gateways: 1
  discovery: { ttl: 500ms, negative_ttl: 500ms, health_rule: fail_static }
load:
  - send: { users: 60, devices: 2, size: 256B }
    rate: 80/s
    retry: { attempts: 6, base: 50ms, cap: 1s }
    timeout: 2s
    probe: 20/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    discovery: { withdraw: [gw-a-1] }
    heal_after: 3s
  - at: 2s
    kill: { gateway: gw-b-1 }
    heal_after: 2s
  - at: 8s
    discovery: { answer: stale }
    heal_after: 3s
  - at: 9s
    freeze: { gateway: gw-c-1 }
    heal_after: 2s
  - at: 15s
    discovery: { answer: empty }
    heal_after: 2s
  - at: 21s
    discovery: { answer: poison }
    heal_after: 1s
  - at: 26s
    discovery: { ttl: 2s }
    heal_after: 1s
settle: { stable_for: 1s, timeout: 12s }
drain_timeout: 8s
expect:
  recovery:
    - send.time_to_first_success_after_heal < 2s
  checks: all
