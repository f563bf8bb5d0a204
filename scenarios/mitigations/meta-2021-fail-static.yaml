# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: meta-2021-fail-static
description: >-
  The outage and load of meta-2021-backbone, with gateways that stay in discovery when they cannot reach the store. They
  remain reachable, and recovery does not depend on discovery.
scope:
  covered:
    - the discovery service returns healthy gateways throughout
    - sends are forwarded into the partition, and their outcome is unknown until the client retries
    - the outage lasts as long, because the peer network is still down
  not_covered:
    - the second dip (see meta-2021-ramped-return)
seed: 2021
# With one shard, the leader's capacity is the service's capacity. It has a single queue, so logged-in users wait behind
# logins.
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  shards: 1
  capacity: 80/s
  disable_protections: [priorities]
  login_limit: 300/s
  gateways: 1
  discovery: { ttl: 830ms, negative_ttl: 830ms, health_rule: fail_static }
load:
  - send: { users: 120, devices: 1, size: 256B }
    rate: 30/s
    retry: { attempts: 5, base: 100ms, cap: 1s, budget: false }
    timeout: 2s
    probe: 10/s
steady_state:
  for: 6s
  timeout: 20s
  require: ["send.success >= 99%", "send.p99 < 1s", "deliver.success >= 99%", "deliver.p99 < 1s"]
steps:
  - at: 0s
    until_repaired:
      partition: { all_nodes: true, plane: peer }
      tools: in_band
      noticed_after: 1s
      try_every: 1s
      on_site_after: 30s
  - { at: 8s, restart_clients: { share: 1 } }
  - { at: 16s, restart_clients: { share: 0.67 } }
  - { at: 24s, restart_clients: { share: 0.33 } }
  # The service has recovered by now, with or without a ramp, so any dip that follows is a second one.
  - { at: 50s, restart_clients: { share: 1 } }
  - { at: 66s, load: { factor: 1.3 }, heal_after: 4s }
settle: { stable_for: 2s, timeout: 20s }
drain_timeout: 15s
validity: { lag_p99: 5ms }
expect:
  recovery:
    - send.worst_gap > 25s
    - send[fault:1-until_repaired].time_to_first_success_after_heal < 2s
    - send[fault:1-until_repaired].time_to_recover_after_heal < 14s
    - deliver.drained < 5s
  checks: all
