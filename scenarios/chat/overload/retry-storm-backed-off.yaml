# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: retry-storm-backed-off
description: >-
  The outage of retry-storm, with client back-off and a retry budget. The remaining node gets only a few times the
  normal load.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 1 }
load:
  - send: { users: 20, devices: 1, size: 256B }
    rate: 16/s
    # As many attempts as in retry-storm, but with back-off and a retry budget.
    retry: { attempts: 100, base: 50ms, cap: 1s }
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
    # The budget saved before the fault is spent first: 100 retries, on top of the 64 messages scheduled meanwhile.
    - send.amplification < 5
    - send.time_to_recover_after_heal < 3s
  checks: all
