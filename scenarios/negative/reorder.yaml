# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: reorder
description: Must fail. The service occasionally swaps two deliveries in a conversation.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2, login_limit: 400/s, inject_bug: reorder }
load:
  # One device per user. It sends again after its previous send is acknowledged, and before a held-back delivery is
  # released.
  - send: { users: 4, devices: 1, size: 256B }
    rate: 50/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 10/s
  # Seeing a reply before its question takes at least three users.
  - group: { users: 30, devices: 1, groups: 2, members: 15 }
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    kill: { leader_of: { shard: 0 } }
    heal_after: 3s
settle: { stable_for: 2s, timeout: 10s }
drain_timeout: 8s
expect:
  checks: all
  exit: 7
  violates: [sender-reorder, divergent-order, causal-reorder]
