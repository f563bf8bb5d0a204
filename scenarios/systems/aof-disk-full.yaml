# yaml-language-server: $schema=../scenario.schema.json
# Needs `redis-server` (Debian and Ubuntu: apt-get install redis-server) and FUSE (check with `firedrill doctor`).
version: 2
name: aof-disk-full
description: The disk that holds Redis's append-only file fills up. Redis exits and is restarted, and no acknowledged write is lost.
seed: 1
system:
  kind: command
  nodes: 1
  disk: volatile
  command: [redis-server, --bind, 127.0.0.1, --port, "{port:client}", --dir, "{disk}", --appendonly, "yes", --appendfsync, always]
  ready: { tcp: client }
  client: redis
load:
  - put: { keys: 16, size: 256B }
    rate: 100/s
    probe: 50/s
    timeout: 2s
    retry: { attempts: 4, base: 20ms, cap: 500ms }
steady_state: { for: 3s, timeout: 20s, require: ["put.success >= 99%", "put.p99 < 250ms"] }
steps:
  - at: 500ms
    disk_full: { target: all }
    heal_after: 2s
settle: { stable_for: 2s, timeout: 12s }
expect:
  recovery: ["put.time_to_first_success_after_heal < 2s"]
  checks: all
