# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: duplicate-account
description: Must fail. A repeated sign-up with the same phone number creates another account.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2, inject_bug: duplicate-account }
load:
  - send: { users: 60, devices: 2, size: 256B }
    rate: 100/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 50/s
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    kill: { leader_of: { shard: 0 } }
    heal_after: 2s
settle: { stable_for: 2s, timeout: 8s }
drain_timeout: 4s
expect:
  checks: all
  exit: 7
  violates: [account]
