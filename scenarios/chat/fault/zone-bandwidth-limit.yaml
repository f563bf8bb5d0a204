# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: zone-bandwidth-limit
description: >-
  Bandwidth between clients and one zone's servers is throttled. Only that zone's users are slowed, nothing is lost, and
  recovery is immediate.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 3, zone_affinity: true }
load:
  - send: { users: 60, devices: 1, size: 2KiB }
    rate: 60/s
    retry: { attempts: 5, base: 50ms, cap: 1s }
    timeout: 2s
    probe: 20/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    bandwidth: { from: { zone: a }, to: { zone: a }, bytes_per_second: 40000, plane: client }
    heal_after: 5s
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
expect:
  recovery:
    - send.time_to_recover_after_heal < 3s
    - deliver.drained < 3s
  slo:
    - send[zone:a].p99 > 500ms
    - send[zone:b].p99 < 500ms
    - send[zone:c].p99 < 500ms
  checks: all
