# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: backend-flap
description: >-
  The peer network flaps. The gateways' session registry syncs by digests, so both it and the users recover after each
  heal.
seed: 1
system:
  kind: messaging
  nodes: 3
  zones: [a, b]
  shards: 2
  login_limit: 400/s
  gateways: 2
  discovery: { ttl: 500ms, negative_ttl: 500ms }
  registry: { mode: digests, members: 4, queue: 400 }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 60/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 20/s
steady_state: { for: 3s, timeout: 15s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    flap: { partition: { all_nodes: true, plane: peer }, on: 1500ms, off: 2500ms, times: 2 }
settle: { stable_for: 2s, timeout: 12s }
drain_timeout: 8s
expect:
  recovery:
    - send.time_to_first_success_after_heal < 2s
    - send.time_to_recover_after_heal < 3s
    - deliver.drained < 5s
  checks: all
