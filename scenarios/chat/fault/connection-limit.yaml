# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: connection-limit
description: >-
  One zone's servers accept one connection per client group instead of four, so some of its users are rejected. Other
  users are unaffected, and all recover when the limit is lifted.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 3, zone_affinity: true }
load:
  - send: { users: 60, devices: 1, size: 256B }
    rate: 60/s
    retry: { attempts: 5, base: 50ms, cap: 1s }
    timeout: 2s
    probe: 20/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    connections: { to: { zone: a }, max: 1 }
    heal_after: 5s
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
expect:
  recovery:
    - send[zone:a].downtime > 2s
    - send[zone:b].downtime < 1s
    - send[zone:c].downtime < 1s
    - send.time_to_recover_after_heal < 3s
    - send.sessions_back < 5s
    - deliver.drained < 5s
  checks: all
