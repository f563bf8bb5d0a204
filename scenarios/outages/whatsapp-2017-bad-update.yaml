# yaml-language-server: $schema=../scenario.schema.json
# Sources, scaling and limits: docs/outages/2017-05-03-whatsapp.md
version: 2
name: whatsapp-2017-bad-update
description: >-
  A build that cannot send reaches every server, with no health gate. The app still opens, users keep restarting their
  phones, and queued messages are sent exactly once after the rollback.
background: |
  On 3 May 2017, at about 21:00 UTC, WhatsApp went down worldwide for about two hours. The app opened, but nothing was
  sent or received, and users restarted their phones. The operator reported an internal cause and gave no details. The
  press suspected an update, which this scenario models. Here two hours take 50 s (k = 144). Every server gets a build
  that cannot send, with no health gate. Clients queue unsent messages, retry, and restart one to three times. Then the
  servers are rolled back.
incident:
  event: WhatsApp, worldwide
  date: "2017-05-03"
  lasted: about two hours; a few hours, according to the operator
  mechanism: an update of the app or its servers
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
  - { at: 0s, upgrade: { to: "2-bad", gate: none, expect_outcome: completed } }
  - { at: 20s, restart_clients: { share: 1 } }
  - { at: 30s, restart_clients: { share: 0.67 } }
  - { at: 40s, restart_clients: { share: 0.33 } }
  - { at: 50s, rollback: { to: "2", gate: none, expect_outcome: completed } }
settle: { stable_for: 2s, timeout: 20s }
drain_timeout: 15s
validity: { lag_p99: 5ms }
expect:
  slo: ["open.success >= 99.9%", "open.p99 < 1s"]
  recovery:
    # Sends fail throughout the outage.
    - send.worst_gap > 40s
    # The app still opens.
    - open.worst_gap < 2s
    - send[fault:5-rollback].time_to_recover < 8s
    - send[fault:5-rollback].sessions_back < 3s
    - deliver.drained < 5s
  checks: all
portable:
  description: A release that looks healthy but serves no client reaches every server, and is rolled back 45 s later.
  not_carried_over:
    - the app that opens while sending fails; there is one kind of operation
    - users who restart their phones, and messages queued on them; operations are retried only as the load's `retry` says
  settle: { timeout: 90s }
  # One batch holds all nodes, so the gate stops nothing. Its timeout is the time until the operators roll back.
  timelines:
    - needs: [system.kind=messaging]
      steps:
        - { at: 0s, upgrade: { to: "2-bad", gate: none, expect_outcome: completed } }
        - { at: 45s, rollback: { to: "2", gate: none, expect_outcome: completed } }
    - needs: [system.releases.bad, "load[0].put"]
      steps: &put
        - at: 0s
          upgrade:
            to: bad
            batch: 100%
            gate: { health: { require: ["put.success >= 99%"], for: 1s, timeout: 45s } }
            on_failure: rollback
            expect_outcome: aborted
            timeout: 4m
    - needs: [system.releases.bad, "load[0].request"]
      steps: &request
        - at: 0s
          upgrade:
            to: bad
            batch: 100%
            gate: { health: { require: ["request.success >= 99%"], for: 1s, timeout: 45s } }
            on_failure: rollback
            expect_outcome: aborted
            timeout: 4m
    - needs: [system.releases.bad, "load[0].send"]
      steps: &send
        - at: 0s
          upgrade:
            to: bad
            batch: 100%
            gate: { health: { require: ["send.success >= 99%"], for: 1s, timeout: 45s } }
            on_failure: rollback
            expect_outcome: aborted
            timeout: 4m
    - needs: ["load[0].put"]
      not_carried_over: &substitute
        - >-
          a defect in the program; the system has no `releases.bad`, so nodes restart on the same program and firedrill resets
          their client connections until they are rolled back
      system: &bad { releases: { bad: { resets_clients: true } } }
      steps: *put
    - { needs: ["load[0].request"], not_carried_over: *substitute, system: *bad, steps: *request }
    - { needs: ["load[0].send"], not_carried_over: *substitute, system: *bad, steps: *send }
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
      settle.timeout: 5m
      drain_timeout: 2m
      expect.recovery:
        - send.worst_gap > 119m
        - open.worst_gap < 5s
        - send[fault:5-rollback].time_to_recover < 1m
        - deliver.drained < 1m
