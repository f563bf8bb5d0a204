# yaml-language-server: $schema=../scenario.schema.json
# Sources, scaling and limits: docs/outages/2017-05-03-whatsapp.md
version: 2
name: whatsapp-2017-latest-version
description: >-
  A build that breaks the newest send protocol reaches every server. Users of the latest version cannot send, and the
  others are unaffected.
background: |
  On 3 May 2017, at about 21:00 UTC, WhatsApp went down worldwide for about two hours. It reportedly affected users of
  the latest version, on both Android and iPhone. The operator reported an internal cause and gave no details. Here two
  hours take 50 s (k = 144). Two thirds of the users have the latest version, and the servers get a build that fails
  their sends. The others use the old protocol. The cohorts message each other throughout, and metrics are reported per
  cohort.
incident:
  event: WhatsApp, worldwide
  date: "2017-05-03"
  lasted: about two hours; a few hours, according to the operator
  mechanism: an update that affects only the latest version of the app
  confidence: speculated
  time_scale: 144
  timeline:
    - { after: 0s, what: "about 21:00 UTC - the app opens, but nothing is sent or received", confidence: reported }
    - { after: 1h 8m, what: "22:08 - still down", confidence: reported }
    - { after: 2h, what: "about 23:00 - recovered, and working through the backlog", confidence: reported }
  links:
    - https://www.unilad.co.uk/news/whatsapp-explain-why-there-was-a-global-outage-leaving-users-furious/
seed: 2017
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  shards: 3
  login_limit: 45/s
  cohorts: # The shares are assumed.
    latest: { share_percent: 65, protocol: 2 }
    earlier: { share_percent: 35, protocol: 1 }
load:
  - send: { users: 120, devices: 1, size: 256B }
    rate: 30/s
    retry: { attempts: 20, base: 1s, cap: 10s, budget: false }
    timeout: 2s
    probe: 5/s
  - open: {}
    rate: 30/s
    retry: { attempts: 8, base: 50ms, cap: 1s }
    timeout: 2s
steady_state:
  for: 6s
  timeout: 20s
  require:
    - send.success >= 99%
    - send.p99 < 1s
    - open.success >= 99%
    - open.p99 < 1s
    - deliver.success >= 99%
    - deliver.p99 < 1s
steps:
  - { at: 0s, upgrade: { to: "2-bad", gate: none, expect_outcome: completed } }
  - { at: 20s, restart_clients: { share: 1 } }
  - { at: 30s, restart_clients: { share: 0.67 } }
  - { at: 40s, restart_clients: { share: 0.33 } }
  - { at: 50s, rollback: { to: "2", gate: none, expect_outcome: completed } }
settle: { stable_for: 2s, timeout: 20s }
drain_timeout: 15s
validity: { lag_p99: 5ms }
expect:
  slo:
    - open.success >= 99.9%
    - open.p99 < 1s
    # Users of the earlier version notice only the server restarts.
    - send[cohort:earlier].success >= 99%
  recovery:
    # Users of the latest version cannot send for the whole outage.
    - send[cohort:latest].downtime > 40s
    - send[fault:5-rollback].time_to_recover < 8s
    - deliver.drained < 5s
  checks: all
profiles:
  documented:
    description: >-
      The real two hours, with 100 users who send 2 messages and open the app 8 times per second. Use `--backend sim`.
    set:
      incident.time_scale: 1
      status_interval: 1s
      steady_state.for: 1m
      steady_state.timeout: 10m
      "load[0].send.users": 100
      "load[0].rate": 2/s
      "load[0].probe": 1/s
      "load[0].retry": { attempts: 5, base: 1s, cap: 10s, budget: false }
      "load[1].rate": 8/s
      "steps[1].at": 48m
      "steps[2].at": 72m
      "steps[3].at": 96m
      "steps[4].at": 2h
      settle.stable_for: 30s
      settle.timeout: 5m
      drain_timeout: 2m
      expect.recovery:
        - send[cohort:latest].downtime > 119m
        - send[fault:5-rollback].time_to_recover < 1m
        - deliver.drained < 1m
