# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: meta-2021-ramped-return
description: >-
  The outage and load of meta-2021-backbone, with users admitted gradually. Recovery takes longer, but there is no
  second dip when they all restart their apps.
scope:
  covered:
    - after the repair, gateways admit users over 12 s, each at its own time, and admitted users stay admitted
    - waiting users are told when to retry, at no cost to the store
    - logins are limited to the store's spare capacity, so sends continue when all users log in again
  not_covered:
    - a ramp that adapts to the service's capacity instead of having a fixed duration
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
  # This limit spreads out every login burst. `admit_over` applies only to the recovery, and has ended by the time all
  # users log in again.
  login_limit: 30/s
  gateways: 1
  discovery: { ttl: 830ms, negative_ttl: 830ms, health_rule: "on", admit_over: 12s }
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
# Near the end of the ramp, so few users are waiting that their sends can be over a second apart. Such a pause is not yet a recovery.
settle: { stable_for: 4s, timeout: 20s }
drain_timeout: 15s
validity: { lag_p99: 5ms }
expect:
  recovery:
    - send.worst_gap > 25s
    # The last users are admitted at the end of the ramp.
    - send[fault:1-until_repaired].sessions_back > 11s
    # All users have been back for seconds when they log in again. Without the low limit, the dip exceeds 10 %.
    - send.second_dip < 1%
    - deliver.drained < 5s
  checks: all
