# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: rolling-restart
description: >-
  The nodes restart one at a time, with a health gate between steps. Each regains the shards it led, and users barely
  notice.
seed: 1
system: { kind: messaging, nodes: 3, shards: 3 }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 50/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    rolling_restart: { batch: 34%, gate: { health: { require: ["send.success >= 95%"], for: 1s, timeout: 8s } } }
settle: { stable_for: 2s, timeout: 12s }
drain_timeout: 8s
expect:
  recovery:
    - send.worst_gap < 500ms
    - send.time_to_recover_after_heal < 6s
  slo: ["send.success >= 95%"]
  checks: all
