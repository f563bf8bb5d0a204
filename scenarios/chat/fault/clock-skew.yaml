# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: clock-skew
description: Clients do not notice that a leader's wall clock is wrong, or that it jumps forwards and back.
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
    clock_skew: { target: { leader_of: { shard: 0 } }, offset: -5m }
    heal_after: 2s
  - at: 4s
    clock_jump: { target: all, offset: +1h }
  - at: 6s
    clock_jump: { target: all, offset: -1h }
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
expect:
  slo: ["send.success >= 99.9%"]
  checks: all
