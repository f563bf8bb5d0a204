# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: three-times-capacity
description: >-
  The load is three times capacity for one minute. The service runs at capacity, rejects the excess quickly, and
  recovers as soon as the load drops.
seed: 1
# One shard, so its leader does all the work. The load starts at 80 % of capacity and is multiplied by 3.75, to three
# times capacity.
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 1, capacity: 80/s }
load:
  - send: { users: 40, devices: 1, size: 256B }
    rate: 64/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
steady_state: { for: 5s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 0s
    load: { factor: 3.75 }
    heal_after: 60s
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 15s
expect:
  recovery:
    # At least the baseline, which is 80 % of capacity.
    - send.goodput >= 100%
    - send.time_to_recover_after_heal < 3s
    - deliver.drained < 3s
  slo:
    # Rejections are fast.
    - send.refused_p99 < 50ms
  checks: all
