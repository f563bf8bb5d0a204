# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: retry-storm
description: >-
  A majority of the nodes is down for 4 s, and clients make up to 100 attempts without back-off. The remaining node gets
  at least 30 times the normal load.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 1 }
load:
  - send: { users: 20, devices: 1, size: 256B }
    rate: 16/s
    # No back-off. See retry-storm-backed-off for the same scenario with back-off.
    retry: { attempts: 100, back_off: false, budget: false }
    timeout: 1s
steady_state: { for: 5s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 0s
    kill: majority
    heal_after: 4s
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
expect:
  recovery:
    - send.amplification >= 30
    - send.time_to_recover_after_heal < 3s
  checks: all
