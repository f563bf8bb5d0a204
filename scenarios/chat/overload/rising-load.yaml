# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: rising-load
description: >-
  The load rises over 15 s to three times capacity. Users are unaffected until it exceeds capacity. The service then
  runs at capacity, and recovers as soon as the load drops.
seed: 1
# One shard, so its leader does all the work.
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 1, capacity: 80/s }
load:
  - send: { users: 40, devices: 1, size: 256B }
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
steady_state: { for: 5s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 0s
    load: { factor: 6, ramp: 15s }
    heal_after: 20s
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 15s
expect:
  recovery:
    # The load reaches capacity, twice the baseline, 3 s into the 15 s ramp.
    - send.time_to_impact > 2s
    - send.goodput >= 120%
    - send.time_to_recover_after_heal < 3s
    - deliver.drained < 2s
  checks: all
