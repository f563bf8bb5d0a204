# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: crash-loop
description: A node crashes again shortly after each restart. The others keep serving, and no acknowledged message is lost.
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
    crash_loop: { target: { leader_of: { shard: 0 } }, up: 500ms, down: 500ms }
    heal_after: 6s
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
expect:
  slo: ["send.success >= 99%"]
  checks: all
