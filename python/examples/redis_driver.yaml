# From the repository root, after `pip install ./python redis`: firedrill run python/examples/redis_driver.yaml
version: 2
name: redis-driver
description: A Redis server that syncs every write is killed, and loses nothing.
system:
  kind: command
  nodes: 1
  command: [redis-server, --bind, 127.0.0.1, --port, "{port:client}", --appendonly, "yes", --appendfsync, always]
  ready: { tcp: client }
  driver: [python3, python/examples/redis_driver.py]
  guarantee: [exactly_once, ordered]
load:
  - { put: { keys: 4, size: 128B }, rate: 100/s, probe: 50/s }
steady_state: { for: 2s, timeout: 30s, require: ["put.success >= 99%", "put.p99 < 250ms"] }
steps:
  - { at: 1s, kill: { node: n1 }, heal_after: 1s }
settle: { stable_for: 1s, timeout: 20s }
