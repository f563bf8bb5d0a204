# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: telegram-2021-reroute
description: >-
  The surge and slow connections of telegram-2021-surge, but discovery reroutes the Americas after 2 s. Their users go
  through gateways in Europe and Asia until their own recovers.
scope:
  covered:
    - the slow gateway is withdrawn from discovery, and its users switch to others within a second
  not_covered:
    - a discovery service that detects slow gateways by itself
seed: 2021
# Same as outages/telegram-2021-surge.yaml, except for the discovery settings of `t` and the `discovery` step.
systems:
  t:
    kind: messaging
    nodes: 3
    zones: [americas, europe, asia]
    # With one shard, the leader's capacity is the service's capacity.
    shards: 1
    capacity: 800/s
    gateways: 1
    # The outage scenario's TTL is 10 s. Here clients stop using a withdrawn gateway after 1 s.
    discovery: { ttl: 1s }
  w:
    kind: messaging
    nodes: 3
    shards: 1
load:
  - send: { users: 500, devices: 1, size: 256B }
    rate: 45/s
    retry: { attempts: 5, base: 100ms, cap: 1s, budget: false }
    timeout: 2s
    probe: 10/s
    system: w
  - sign_up: { again_percent: 0, at_once_percent: 0, spillover: { of: w, after: 2s, return_percent: 30 } }
    rate: 1.5/s
    retry: { attempts: 8, base: 100ms, cap: 1s, budget: false }
    timeout: 2s
    system: t
  - send: { users: 200, devices: 1, size: 256B }
    rate: 40/s
    retry: { attempts: 8, base: 50ms, cap: 1s, budget: false }
    timeout: 2s
    probe: 10/s
    system: t
  - { encrypted: { users: 4, devices: 2 }, rate: 6/s, retry: { attempts: 8, base: 100ms, cap: 1s, budget: false }, system: t }
  - { file: { users: 2, size: 300KiB, count: 20 }, rate: 6/s, retry: { attempts: 8, base: 100ms, cap: 1s, budget: false }, system: t }
steady_state:
  for: 8s
  timeout: 20s
  require:
    - encrypted[system:t].p99 < 1s
    - file[system:t].p99 < 1s
    - send.success >= 99%
    - send.p99 < 1s
    - deliver.success >= 99%
    - deliver.p99 < 1s
    - sign_up[system:t].success >= 99%
    - sign_up[system:t].p99 < 1s
steps:
  - at: 0s
    partition: { all_nodes: true }
    heal_after: 30s
    system: w
  - at: 8s
    delay: { from: { gateway: gw-americas-1 }, to: { gateway: gw-americas-1 }, plane: client, delay: 100ms, jitter: 100ms }
    heal_after: 20s
    system: t
  - at: 10s
    discovery: { withdraw: [gw-americas-1] }
    heal_after: 18s
    system: t
  - at: 16s
    kill: { leader_of: { shard: 0 } }
    heal_after: 5s
    system: t
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
validity: { lag_p99: 5ms, min_operations: 10 }
expect:
  slo:
    - send[system:t].users_within_slo >= 99%
    # Without rerouting, the Americas are slow for 20 s of about 50 s.
    - send[system:t,zone:americas].p90 < 150ms
  recovery:
    - send[system:t].worst_gap < 2s
    - deliver.drained < 6s
  checks: all
