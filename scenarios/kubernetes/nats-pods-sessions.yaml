# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: nats-pods-sessions
description: The leader of an existing NATS StatefulSet is killed while two pods hold its users' sessions. All get every message.
system:
  kind: command
  nodes: 3
  pods: { selector: app=nats, port: 4222, ports: { monitor: 8222 } }
  ready: { tcp: client }
  driver: [firedrill-driver, nats]
  guarantee: [at_least_once]
  generators: 2
load:
  - { send: { users: 30 }, rate: 30/s, probe: 10/s }
steady_state: { for: 3s, timeout: 60s, require: ["send.success >= 99%", "deliver.success >= 99%", "deliver.p99 < 1s"] }
steps:
  # The kubelet chooses when the container returns. The heal only waits for it.
  - { at: 1s, kill: leader, heal_after: 100ms }
settle: { stable_for: 3s, timeout: 60s }
drain_timeout: 30s
expect:
  recovery: ["send.worst_gap < 19s"]
