# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: mass-disconnect
description: >-
  80 % of the devices disconnect at once. 90 % of those reconnect over 6 s and the rest at the end, and each receives
  the messages it missed.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2 }
load:
  - send: { users: 60, devices: 2, size: 256B }
    rate: 40/s
    retry: { attempts: 5, base: 50ms, cap: 1s }
    timeout: 2s
    probe: 20/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s", "deliver.p99 < 1s"] }
steps:
  - at: 1s
    disconnect: { share: 0.8, back: { share: 0.9, over: 6s } }
    heal_after: 8s
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
expect:
  recovery:
    # The devices that stay connected are unaffected. What waits for a disconnected device is no downtime.
    - deliver.downtime < 1s
    - send.downtime < 1s
    - send.sessions_back < 2s
    - deliver.drained < 2s
  checks: all
