# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: whatsapp-2014-digests
description: >-
  The partitions and load of whatsapp-2014-cold-start, with a registry that exchanges versions first and then only
  missing entries. The service recovers after the heal without a restart.
scope:
  covered:
    - the session registry converges soon after each heal, and its queues stay short
    - users are served as soon as the store has leaders
  not_covered:
    - a partitioned registry, in which no member holds all entries
seed: 2014
system:
  kind: messaging
  nodes: 3
  zones: [west, east]
  shards: 4
  login_limit: 381/s
  gateways: 3
  discovery: { ttl: 500ms, negative_ttl: 500ms }
  registry: { mode: digests, members: 3, queue: 400 }
load:
  - send: { users: 300, devices: 2, size: 256B }
    rate: 150/s
    retry: { attempts: 5, base: 100ms, cap: 2s }
    timeout: 2s
    probe: 20/s
steady_state:
  for: 10s
  timeout: 25s
  require: ["send.success >= 99%", "send.p99 < 1s"]
steps:
  - { at: 0s, flap: { partition: { all_nodes: true, plane: peer }, on: 3s, off: 2s, times: 3 } }
settle: { stable_for: 2s, timeout: 20s }
drain_timeout: 10s
validity: { lag_p99: 5ms }
expect:
  recovery:
    - send.worst_gap < 6s
    - send.time_to_first_success_after_heal < 3s
    - send.time_to_recover_after_heal < 5s
    - deliver.drained < 6s
  checks: all
