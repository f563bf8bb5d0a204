# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: status-page
description: >-
  All users drop their sessions at once and log in again under a rate limit. The out-of-band status page does not report
  healthy until they are back.
seed: 1
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  shards: 1
  # Each node admits a third of this, and the single shard's leader handles all logins.
  login_limit: 90/s
  gateways: 1
  discovery: { ttl: 1s, negative_ttl: 1s, health_rule: fail_static }
  status_page: { backlog_threshold: 500 }
load:
  - send: { users: 140, devices: 2, size: 256B }
    rate: 60/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 20/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    restart_clients: { share: 1 }
settle: { stable_for: 2s, timeout: 20s }
drain_timeout: 20s
expect:
  recovery:
    - send[fault:1-restart_clients].sessions_back < 14s
  checks: all
