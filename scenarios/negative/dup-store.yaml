# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: dup-store
description: >-
  Must fail. The service forgets client ids. Responses arrive too late, so clients retry and their messages are stored
  twice.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2, login_limit: 400/s, inject_bug: dup-store }
load:
  - send: { users: 60, devices: 2, size: 256B }
    rate: 100/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 500ms
    probe: 50/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    # Requests and responses still arrive, but only after the client has timed out.
    delay: { from: all, to: all, plane: client, delay: 300ms }
    # Short, so that the retries of stored messages get through.
    heal_after: 700ms
settle: { stable_for: 2s, timeout: 10s }
drain_timeout: 8s
expect:
  checks: all
  exit: 7
  violates: [retry-duplicate]
