# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: contact-import
description: >-
  Users import address books, list contacts and sign up while leaders are killed and frozen. Every contact traces to an
  import.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2 }
load:
  - contacts: { users: 40, devices: 2, book: 16, import_percent: 40 }
    rate: 60/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
  - sign_up: { again_percent: 20, at_once_percent: 10 }
    rate: 10/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
steady_state: { for: 4s, timeout: 20s, require: ["contacts.success >= 99%", "contacts.p99 < 1s"] }
steps:
  - at: 1s
    kill: { leader_of: { shard: 0 } }
    heal_after: 2s
  - at: 6s
    kill: { leader_of: { shard: 1 } }
    heal_after: 2s
  # Requests to a frozen node stay in flight and are retried on another node.
  - at: 10s
    freeze: { leader_of: { shard: 0 } }
    heal_after: 3s
settle: { stable_for: 2s, timeout: 12s }
drain_timeout: 8s
expect:
  recovery:
    - contacts[fault:every].time_to_first_success < 4s
  checks: all
