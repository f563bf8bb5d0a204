# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: sign-up
description: >-
  Users sign up, some concurrently or repeatedly, while others send, leaders are killed and frozen, and the verification
  provider fails. Each phone number has one account, and accepted sign-ups persist.
seed: 1
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  shards: 2
  verification: { delay: 20ms }
load:
  - sign_up: { again_percent: 20, at_once_percent: 20 }
    rate: 30/s
    retry: { attempts: 6, base: 50ms, cap: 1s, budget_percent: 100 }
    timeout: 2s
  - send: { users: 40, size: 256B }
    rate: 60/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 20/s
steady_state:
  for: 4s
  timeout: 20s
  require: ["sign_up.success >= 99%", "sign_up.p99 < 1s", "send.success >= 99%", "send.p99 < 1s"]
steps:
  - at: 1s
    kill: { leader_of: { shard: 0 } }
    heal_after: 2s
  - at: 5s
    kill: { leader_of: { shard: 1 } }
    heal_after: 2s
  - at: 9s
    verification: { failing: true }
    heal_after: 3s
  # Requests to a frozen node stay in flight and are retried on another node.
  - at: 13s
    freeze: { leader_of: { shard: 0 } }
    heal_after: 3s
settle: { stable_for: 2s, timeout: 12s }
drain_timeout: 8s
expect:
  recovery:
    - sign_up[fault:1-kill].time_to_first_success < 2s
    - sign_up[fault:3-verification].time_to_first_success_after_heal < 6s
  checks: all
