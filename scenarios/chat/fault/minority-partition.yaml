# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: minority-partition
description: The busiest leader is partitioned from the other nodes, and the majority continues without it.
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
    partition: { groups: [minority, all] }
    heal_after: 5s
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
expect:
  recovery:
    - send.time_to_first_success < 3s
    - send.time_to_recover_after_heal < 2s
    - deliver.drained < 3s
  checks: all
