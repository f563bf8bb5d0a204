# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: whatsapp-2014-two-networks
description: >-
  The network flaps as in whatsapp-2014-vlan, but only between two data centres. A majority stays connected and keeps
  serving.
scope:
  covered:
    - a router failure cuts only the link between two data centres, because servers within one use another router
    - leaders in the smaller data centre are replaced at the first partition, and later partitions have no impact
  not_covered:
    - two data centres of equal size, where neither has a majority
seed: 2014
# Same as outages/whatsapp-2014-vlan.yaml, except for which nodes are partitioned.
system:
  kind: messaging
  nodes: 3
  zones: [west, east]
  shards: 4
  batch_interval: 4ms
  login_limit: 393/s
load:
  - send: { users: 600, devices: 2, size: 256B }
    rate: 300/s
    retry: { attempts: 5, base: 100ms, cap: 2s }
    timeout: 2s
    probe: 20/s
steady_state:
  for: 20s
  timeout: 30s
  require: ["send.success >= 99%", "send.p99 < 1s", "deliver.p99 < 1s"]
steps:
  - at: 0s
    flap: { partition: { groups: [{ zone: east }, { zone: west }], plane: peer }, on: 4s, off: 3s, times: 9 }
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
validity: { lag_p99: 5ms }
expect:
  recovery:
    # When all nodes are partitioned from each other, the gap lasts as long as a partition.
    - send.worst_gap < 2s
    - send.time_to_first_success_after_heal < 2s
    - send.time_to_recover_after_heal < 5s
    - deliver.drained < 3s
  checks: all
