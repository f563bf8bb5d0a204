# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: broken-streams
description: Must fail. Device streams rewind, skip entries, and are reported as up to date too early.
seed: 1
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  shards: 2
  inject_bug: [rewind, skip-entry, false-current]
load:
  - send: { users: 40, devices: 2 }
    rate: 80/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
steady_state: { for: 2s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  # A client that is paused while its node dies must later fetch pending messages, which its user's other device has
  # already received.
  - at: 0s
    pause_clients: { share: 0.5 }
    heal_after: 6s
  - at: 1s
    kill: { leader_of: { shard: 0 } }
    heal_after: 2s
settle: { stable_for: 1s, timeout: 5s }
drain_timeout: 3s
expect:
  checks: all
  exit: 7
  violates: [stream-regress, stream-gap, false-current]
