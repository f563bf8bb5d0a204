# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: sign-up-rush
description: >-
  Sign-ups with address book imports surge to 17 times the usual rate. The servers approach capacity, existing users
  keep sending, and no phantom contact appears.
scope:
  covered:
    - 100 sign-ups per second, 17 times the usual rate, some repeated or concurrent for the same phone number
    - accepted sign-ups persist, and each phone number has one account
    - address books are imported throughout, and every contact traces to an import
    - connections through Europe, and no others, are slow for part of the surge
    - the service runs at five sixths of its capacity, and recovers as soon as the surge ends
seed: 2014
# With one shard, the leader's capacity is the service's capacity.
system:
  kind: messaging
  nodes: 5
  zones: [europe, b, c, d, e]
  shards: 1
  capacity: 400/s
  login_limit: 60/s
  gateways: 1
load:
  - sign_up: { again_percent: 5, at_once_percent: 5 }
    rate: 5.8/s
    retry: { attempts: 6, base: 100ms, cap: 2s, budget_percent: 50 }
    timeout: 2s
  - send: { users: 40, devices: 2, size: 256B }
    rate: 1/s
    retry: { attempts: 5, base: 50ms, cap: 1s, budget_percent: 50 }
    timeout: 2s
    probe: 20/s
  - contacts: { users: 30, devices: 1, book: 16, import_percent: 60 }
    rate: 3/s
    retry: { attempts: 5, base: 50ms, cap: 1s, budget_percent: 50 }
    timeout: 2s
steady_state:
  for: 8s
  timeout: 20s
  require:
    - send.success >= 99%
    - send.p99 < 1s
    - deliver.success >= 99%
    - deliver.p99 < 1s
    - sign_up.success >= 99%
    - sign_up.p99 < 1s
    - contacts.success >= 99%
    - contacts.p99 < 1s
steps:
  - at: 0s
    load: { factor: 17.24 }
    heal_after: 30s
  - at: 10s
    delay: { from: { gateway: gw-europe-1 }, to: { gateway: gw-europe-1 }, plane: client, delay: 200ms, jitter: 200ms }
    heal_after: 10s
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
validity: { lag_p99: 5ms }
expect:
  slo:
    # At least 95 of the 100 sign-ups per second should succeed.
    - sign_up.success >= 99%
    - sign_up.p99 < 2s
    - send.success >= 99.9%
    # Users outside Europe are unaffected.
    - send[zone:b].p99 < 500ms
    - send[zone:c].p99 < 500ms
    - send[zone:d].p99 < 500ms
    - send[zone:e].p99 < 500ms
  recovery:
    - sign_up.time_to_recover_after_heal < 3s
    - send.worst_gap < 1s
    - deliver.drained < 2s
  checks: all
