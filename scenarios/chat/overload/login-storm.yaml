# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: login-storm
description: >-
  After all nodes lose power, all users log in at once. The login limit admits them along its ramp, and logged-in users
  keep sending.
seed: 1
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  shards: 2
  login_limit: 120/s
  login_ramp: { from: 12/s, over: 6s }
load:
  - send: { users: 90, devices: 2, size: 256B }
    rate: 60/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
steady_state:
  for: 4s
  timeout: 20s
  require: ["send.success >= 99%", "send.p99 < 1s", "deliver.success >= 99%", "deliver.p99 < 1s"]
steps:
  - at: 0s
    power_loss: all
    heal_after: 2s
  - at: 6s
    restart_clients: { share: 1 }
settle: { stable_for: 2s, timeout: 20s }
drain_timeout: 15s
expect:
  recovery:
    - send.time_to_recover < 8s
    - send[fault:2-restart_clients].sessions_back < 10s
    - deliver.drained < 10s
  checks: all
