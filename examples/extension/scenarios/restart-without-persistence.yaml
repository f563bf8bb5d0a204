# Needs redis-server 7 or later (Debian and Ubuntu: apt-get install redis-server).
version: 2
name: restart-without-persistence
description: Must fail. Redis restarts with no data, and assigns entry IDs that it has already acknowledged.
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
    kill: { node: n1 }
    heal_after: 500ms
settle: { stable_for: 1s, timeout: 8s }
expect:
  exit: 7
  violates: [position-reuse, lost-acked]
