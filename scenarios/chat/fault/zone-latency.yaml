# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: zone-latency
description: >-
  Two zones are close together and one is distant, so with zone affinity users in the close zones get lower latency.
  When a gateway is killed, its users fail over to another zone and later return.
seed: 1
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  latency_between_zones: { a: { b: 5ms, c: 80ms }, b: { c: 80ms } }
  zone_affinity: true
  shards: 3
  gateways: 1
  discovery: { ttl: 500ms, negative_ttl: 500ms, health_rule: fail_static }
load:
  - send: { users: 60, size: 256B }
    rate: 90/s
    retry: { attempts: 6, base: 50ms, cap: 1s }
    timeout: 2s
    probe: 20/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    kill: { gateway: gw-a-1 }
    heal_after: 4s
settle: { stable_for: 2s, timeout: 12s }
drain_timeout: 8s
expect:
  recovery:
    - send[zone:a,fault:1-kill].time_to_first_success < 2s
    - send.time_to_recover_after_heal < 6s
  # A message commits once one other zone has it. For a and b that is the short round trip between them; for c it is the
  # long one.
  slo:
    - send[zone:b].p50 < 100ms
    - send[zone:c].p50 > 160ms
  checks: all
