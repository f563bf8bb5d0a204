# Needs redis-server, and the Python packages firedrill-chaos and redis. The driver's path is relative to the working directory.
version: 2
name: pubsub-driver
description: A Redis server is killed. Its subscribers return, and miss only what was published before they did.
system:
  kind: command
  nodes: 1
  command: [redis-server, --bind, 127.0.0.1, --port, "{port:client}", --save, ""]
  ready: { tcp: client }
  driver: [python3, python/examples/pubsub_driver.py]
  guarantee: [at_most_once]  # pub/sub keeps nothing for a subscriber that is away
load:
  - { send: { users: 20, topics: 4 }, rate: 50/s }
steady_state: { for: 2s, timeout: 30s, require: ["send.success >= 99%", "deliver.success >= 99%", "deliver.p99 < 1s"] }
steps:
  - { at: 1s, kill: { node: n1 }, heal_after: 1s }
settle: { stable_for: 1s, timeout: 20s }
expect:
  slo: ["deliver.lost < 250"]
  recovery: ["deliver.sessions_back < 10s"]
