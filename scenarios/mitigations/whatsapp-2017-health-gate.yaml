# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: whatsapp-2017-health-gate
description: >-
  The load and build of whatsapp-2017-bad-update, with a health gate after each server. The gate fails at the first
  server and rolls it back, which avoids the two-hour outage.
scope:
  covered:
    - the health gate fails after the first server, and the upgrade is rolled back automatically
    - the other servers never get the build
  not_covered:
    - a bug that appears only once every server has the build
seed: 2017
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  shards: 3
  login_limit: 45/s
load:
  - send: { users: 120, devices: 1, size: 256B }
    rate: 20/s
    retry: { attempts: 20, base: 1s, cap: 10s, budget: false }
    timeout: 2s
    probe: 5/s
  - open: {}
    rate: 30/s
    retry: { attempts: 8, base: 50ms, cap: 1s }
    timeout: 2s
  - { pin: { users: 6, devices: 2 }, rate: 12/s, retry: { attempts: 8, base: 100ms, cap: 1s, budget: false } }
  - { story: { users: 6, devices: 2 }, rate: 12/s, retry: { attempts: 8, base: 100ms, cap: 1s, budget: false } }
steady_state:
  for: 6s
  timeout: 20s
  require:
    - pin.p99 < 1s
    - story.p99 < 1s
    - send.success >= 99%
    - send.p99 < 1s
    - open.success >= 99%
    - open.p99 < 1s
    - deliver.success >= 99%
    - deliver.p99 < 1s
steps:
  - at: 0s
    upgrade:
      to: "2-bad"
      batch: 33%
      gate: { health: { require: ["send.success >= 95%"], for: 2s, timeout: 5s } }
      on_failure: rollback
      expect_outcome: aborted
settle: { stable_for: 2s, timeout: 20s }
drain_timeout: 15s
validity: { lag_p99: 5ms }
expect:
  slo: ["open.success >= 99.9%", "open.p99 < 1s"]
  recovery:
    # Without the gate, sends fail for more than 40 s.
    - send.worst_gap < 8s
    - send.downtime < 10s
    - open.worst_gap < 2s
    - send.time_to_recover_after_heal < 6s
    - deliver.drained < 5s
  checks: all
