# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: telegram-2021-overwhelmed
description: >-
  Must fail. Like telegram-2021-surge, but the second service lacks capacity for the new users, so its existing users
  fail too.
seed: 2021
systems:
  t:
    kind: messaging
    nodes: 3
    shards: 1
    capacity: 40/s
    disable_protections: [priorities, admission, deadlines]
  w: { kind: messaging, nodes: 3, shards: 1 }
load:
  - send: { users: 250, devices: 1, size: 128B }
    rate: 40/s
    system: w
  - sign_up: { again_percent: 0, at_once_percent: 0, spillover: { of: w, after: 500ms } }
    rate: 4/s
    retry: { attempts: 4, back_off: false, budget: false }
    timeout: 1s
    system: t
  - send: { users: 30, devices: 1, size: 128B }
    rate: 10/s
    retry: { attempts: 4, back_off: false, budget: false }
    timeout: 1s
    system: t
steady_state: { for: 5s, timeout: 30s }
steps:
  - at: 0s
    partition: { all_nodes: true }
    heal_after: 10s
    system: w
settle: { stable_for: 1s, timeout: 3s }
drain_timeout: 2s
expect:
  slo:
    - send[system:t].users_within_slo >= 99%
  # The expected failure is unavailability, not lost or phantom data.
  checks:
    - lost-acked
    - duplicate-stored
    - phantom
    - corrupted
    - assumptions
    - coverage
    - node-exit
  exit: 6
