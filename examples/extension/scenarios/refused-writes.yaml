# Needs redis-server 7 or later (Debian and Ubuntu: apt-get install redis-server).
version: 2
name: refused-writes
description: Redis rejects writes for a second. Clients recover, and the streams hold every acknowledged item and no rejected one.
seed: 1
system:
  kind: command
  nodes: 1
  command: [redis-server, --bind, 127.0.0.1, --port, "{port:client}", --save, ""]
  ready: { tcp: client }
  client: redis_streams
load:
  - put: { keys: 4, size: 64B }
    rate: 50/s
    probe: 50/s
    timeout: 2s
    retry: { attempts: 2, base: 20ms, cap: 100ms }
steady_state: { for: 1s, timeout: 20s, require: ["put.success >= 99%", "put.p99 < 1s"] }
steps:
  - at: 0s
    refuse_writes: { node: n1 }
    heal_after: 1s
settle: { stable_for: 1s, timeout: 8s }
expect:
  recovery: ["put.time_to_recover < 5s"]
  checks: all
