# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: chat-drain-host
description: The Kubernetes node that runs a leader is drained under load. Its pods move, and no message is lost.
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2, login_limit: 400/s }
load:
  - send: { users: 30, devices: 2, size: 256B }
    rate: 50/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 25/s
steady_state: { for: 4s, timeout: 30s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    drain_host: { of: { leader_of: { shard: 0 } } }
settle: { stable_for: 2s, timeout: 30s }
expect:
  recovery: ["send.worst_gap < 3s"]
