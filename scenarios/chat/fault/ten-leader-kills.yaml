# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: ten-leader-kills
description: The leader of a shard is killed ten times, and is replaced immediately each time.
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
    every: 3s
    times: 10
    jitter: 500ms
    kill: { leader_of: { shard: 0 } }
    heal_after: 500ms
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
expect:
  recovery: ["send[fault:every].failover < 1s"]
  checks: all
