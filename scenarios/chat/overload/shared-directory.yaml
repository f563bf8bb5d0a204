# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: shared-directory
description: >-
  A service disappears from discovery, and its clients keep querying for it. A bystander that shares the discovery
  service is slower meanwhile, but loses nothing.
seed: 2021
background: >-
  On 4 October 2021 DNS resolvers received 30 times the usual queries, for names that no longer resolved, which may have
  slowed other platforms (https://blog.cloudflare.com/october-2021-facebook-outage/). No fault targets the bystander
  here. shared-directory-cached.yaml is the same scenario with negative caching.
systems:
  gone:
    kind: messaging
    nodes: 3
    zones: [a, b, c]
    shards: 1
    gateways: 1
    # Clients do not cache empty answers, and keep querying.
    discovery: { ttl: 12s, negative_ttl: 1ms, health_rule: "on", capacity: 30/s }
  bystander:
    kind: messaging
    nodes: 1
    shards: 1
    gateways: 1
    discovery: { hosted_by: gone, ttl: 500ms }
load:
  - send: { users: 30, devices: 1, size: 256B }
    rate: 30/s
    retry: { attempts: 5, base: 50ms, cap: 500ms, budget: false }
    timeout: 2s
    probe: 10/s
    system: gone
  - send: { users: 20, devices: 1, size: 256B }
    rate: 40/s
    timeout: 2s
    system: bystander
steady_state:
  for: 12s
  timeout: 30s
  require: ["send.success >= 99%", "send.p99 < 1s", "deliver.success >= 99%", "deliver.p99 < 1s"]
steps:
  - at: 0s
    partition: { all_nodes: true, plane: peer }
    heal_after: 30s
    system: gone
settle: { stable_for: 2s, timeout: 25s }
expect:
  slo:
    - send[system:bystander].success >= 99%
    - send[system:bystander].p99 > 100ms
  recovery:
    - send[system:gone].worst_gap > 25s
    - send[system:gone].time_to_recover_after_heal < 5s
  checks: all
