# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: telegram-2014-reserve-capacity
description: >-
  The February 2014 surge of telegram-2014-surge, with twice the capacity in Europe from the start. Europe accepts
  sign-ups like the other zones, even before servers are added.
seed: 2014
# Same as outages/telegram-2014-surge.yaml, except that Europe's capacity is 50/s there.
system:
  kind: messaging
  nodes: 5
  # Spares get zones round-robin, so n6 and n11 are in Europe.
  spares: 6
  zones: [europe, b, c, d, e]
  latency_between_zones:
    europe: { b: 10ms, c: 20ms, d: 20ms, e: 10ms }
    b: { c: 10ms, d: 20ms, e: 20ms }
    c: { d: 10ms, e: 20ms }
    d: { e: 10ms }
  zone_affinity: true
  shards: 15
  replicas: 3
  capacity: 200/s
  capacity_by_zone: { europe: 100/s }
  login_limit: 150/s
load:
  - sign_up: { again_percent: 5, at_once_percent: 5 }
    rate: 5.8/s
    retry: { attempts: 4, base: 100ms, cap: 1s, budget_percent: 50 }
    timeout: 2s
  - send: { users: 60, devices: 2, size: 256B }
    rate: 1/s
    retry: { attempts: 5, base: 50ms, cap: 1s, budget_percent: 50 }
    timeout: 2s
    probe: 10/s
  - contacts: { users: 30, devices: 1, book: 16, import_percent: 60 }
    rate: 1.25/s
    retry: { attempts: 5, base: 50ms, cap: 1s, budget_percent: 50 }
    timeout: 2s
  - { self_destruct: { users: 2, after: 5s }, rate: 1.25/s, retry: { attempts: 8, base: 100ms, cap: 1s, budget: false } }
steady_state:
  for: 8s
  timeout: 20s
  require:
    - self_destruct.p99 < 1s
    - send.success >= 99%
    - send.p99 < 1s
    - deliver.success >= 99%
    - deliver.p99 < 1s
    - sign_up.success >= 99%
    - sign_up.p99 < 1s
    # Ten operations are too few for a latency baseline of cross-zone requests.
    - contacts.p99 < 1s
steps:
  - at: 0s
    load: { factor: 17.24 }
    heal_after: 30s
  - at: 8s
    # Europe's one server has three shards. Each new server takes one.
    move_replica: { shard: 0, to: { node: n6 } }
  - at: 10s
    move_replica: { shard: 5, to: { node: n11 } }
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
validity: { lag_p99: 5ms, min_operations: 5 }
expect:
  slo:
    - sign_up[zone:europe].success >= 99%
    - send[zone:europe].success >= 99.5%
    - sign_up[zone:b].success >= 99.5%
    - sign_up[zone:c].success >= 99.5%
    - sign_up[zone:d].success >= 99.5%
    - sign_up[zone:e].success >= 99.5%
    - send[zone:b].success >= 99.9%
    - send[zone:c].success >= 99.9%
    - send[zone:d].success >= 99.9%
    - send[zone:e].success >= 99.9%
  recovery:
    - deliver.drained < 2s
  checks: all
