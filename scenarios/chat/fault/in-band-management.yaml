# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: in-band-management
description: >-
  The peer network fails twice. With in-band tools, operators must go on site; with out-of-band tools, they repair it
  immediately.
seed: 1
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  shards: 2
  gateways: 1
  discovery: { ttl: 500ms, negative_ttl: 500ms, health_rule: "on", admit_over: 4s }
load:
  - send: { users: 60, devices: 1, size: 256B }
    rate: 60/s
    retry: { attempts: 5, base: 50ms, cap: 1s }
    timeout: 2s
    probe: 20/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 0s
    until_repaired:
      partition: { all_nodes: true, plane: peer }
      tools: in_band
      noticed_after: 1s
      try_every: 500ms
      on_site_after: 6s
  - at: 18s
    until_repaired:
      partition: { all_nodes: true, plane: peer }
      tools: out_of_band
      noticed_after: 1s
      on_site_after: 6s
settle: { stable_for: 2s, timeout: 20s }
drain_timeout: 10s
expect:
  recovery:
    - send[fault:1-until_repaired].worst_gap > 5s
    - send[fault:1-until_repaired].time_to_recover_after_heal < 12s
    - send[fault:2-until_repaired].worst_gap < 5s
    - send[fault:2-until_repaired].time_to_recover_after_heal < 8s
  checks: all
