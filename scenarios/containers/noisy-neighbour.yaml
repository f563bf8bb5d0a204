# yaml-language-server: $schema=../scenario.schema.json
# Resource limits need containers:
#   firedrill run --backend docker scenarios/containers/noisy-neighbour.yaml
version: 2
name: noisy-neighbour
description: >-
  The busiest leader is limited to 10 % of a CPU for a while, as if by a noisy neighbour. Messages may be slower, but
  none is lost.
seed: 1
system: { kind: messaging, nodes: 3, shards: 2 }
load:
  - send: { users: 60, devices: 2, size: 256B }
    rate: 100/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 50/s
steady_state: { for: 4s, timeout: 30s, require: ["send.success >= 99%"] }
steps:
  - at: 1s
    limit: { target: leader, cpu_percent: 10 }
    heal_after: 8s
settle: { stable_for: 2s, timeout: 20s }
drain_timeout: 15s
expect:
  recovery:
    - send.time_to_recover_after_heal < 10s
    - deliver.drained < 10s
  checks: all
