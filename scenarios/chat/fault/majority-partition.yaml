# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: majority-partition
description: >-
  A majority of the nodes is isolated, so there is no quorum. No acknowledged message is lost, and service resumes after
  the heal.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2, login_limit: 400/s }
load:
  - send: { users: 60, devices: 2, size: 256B }
    rate: 100/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 50/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    isolate: { target: majority }
    heal_after: 5s
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
expect:
  recovery:
    - send.time_to_first_success_after_heal < 2s
    - send.time_to_recover_after_heal < 3s
    - deliver.drained < 6s
  checks: all
