# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: zone-power
description: A zone's node and gateway lose power at once. The other zones serve its users, and it returns in stages.
seed: 1
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  shards: 2
  login_limit: 400/s
  gateways: 1
  discovery: { ttl: 500ms, negative_ttl: 500ms }
load:
  - send: { users: 40, devices: 1, size: 256B }
    rate: 60/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 20/s
steady_state: { for: 3s, timeout: 15s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    power_loss: { zone: a }
    heal_after: 4s
settle: { stable_for: 2s, timeout: 12s }
drain_timeout: 8s
expect:
  recovery:
    - send[fault:1-power_loss].time_to_first_success < 1s
    - send.time_to_recover_after_heal < 3s
    - deliver.drained < 3s
  checks: all
