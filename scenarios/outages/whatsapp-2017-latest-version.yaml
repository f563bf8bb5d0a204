# yaml-language-server: $schema=../scenario.schema.json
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
    - { after: 0s, what: "about 21:00 UTC - the app opens, but nothing is sent or received", confidence: reported, source: S1.5 }
    - { after: 1h 8m, what: "22:08 - still down", confidence: reported, source: "2.2" }
    - { after: 2h, what: "about 23:00 - recovered, and working through the backlog", confidence: reported, source: S1.3 }
  links:
    - https://www.unilad.co.uk/news/whatsapp-explain-why-there-was-a-global-outage-leaving-users-furious/
scope:
  covered:
    - two thirds of the users have the latest version, and a build that fails their sends reaches all servers
    - users of the earlier version keep sending, in the same zones and conversations, as measured per cohort
    - the app opens throughout on both versions
    - unsent messages are queued and retried until they are sent, exactly once
  not_covered:
    - an update of the app itself, which a server rollback does not undo
    - a cohort that updates during the outage
    - the two phone platforms, which were both affected
seed: 2017
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  shards: 3
  login_limit: 45/s
  cohorts:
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
  - at: 0s
    upgrade: { to: "2-bad", batch: 33%, gate: none, expect_outcome: completed }
  - at: 20s
    restart_clients: { share: 1 }
  - at: 30s
    restart_clients: { share: 0.67 }
  - at: 40s
    restart_clients: { share: 0.33 }
  - at: 50s
    rollback: { to: "2", batch: 33%, gate: none, expect_outcome: completed }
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
ratios:
  utilisation:
    waived:
      why: Not published for this incident.
  login_capacity:
    kept:
      value: 5.07 %
      why: >-
        Not published for this incident, so the value from three years earlier is assumed. 639 s of 12600 s is 5.07 %
        (2.1). Here 6 of 120 sessions log in as a burst and the rest at 45/s, which takes 2.53 s of 50 s.
  retry_amplification:
    waived:
      why: Not published. A message gets up to 20 attempts, and each is recorded.
  surge:
    waived:
      why: No source mentions sign-ups.
  fan_out:
    waived:
      value: "1"
      why: Not published for 2017. Each recipient has one device.
  fault_to_election:
    waived:
      value: 83 to 167
      why: >-
        The bad build does not affect elections. The value is 50 s divided by the 300 to 600 ms that an election takes.
  outage_to_ttl:
    waived:
      why: No source mentions a TTL.
provenance:
  - of: [system.nodes, system.zones, system.shards]
    confidence: assumed
    source: "4.2"
    note: Three zones, the fewest replicas that tolerate one failure, and one shard for each to lead.
  - of: [system.login_limit]
    confidence: assumed
    source: "2.1"
    note: >-
      Not published, so assumed to be as three years earlier. 120 sessions in about 5.07 % of 50 s, rounded to whole
      logins for each of three nodes; see the ratio login_capacity.
  - of: [system.cohorts]
    confidence: reported
    source: S0.2
    note: >-
      Most users were affected, on the latest version and on both phone platforms (S1.2). That version's share was not
      published; two thirds is assumed.
  - of: ["load[0].send", "load[0].rate", "load[0].probe", "load[1].rate"]
    confidence: assumed
    source: "4.0"
    note: Absolute sizes are not preserved. High enough to show a gap, and low enough for a laptop.
  - of: ["load[0].retry"]
    confidence: derived
    source: "2.2"
    note: The press reported that messages stayed pending on phones. 20 attempts, up to 10 s apart, outlast the outage.
  - of: ["load[0].timeout", "load[1].retry", "load[1].timeout"]
    confidence: assumed
    source: "4.0"
    note: How long a client keeps trying. Protocol timers are not scaled.
  - of: [steady_state.for, steady_state.timeout]
    confidence: assumed
    note: Long enough for a baseline, while the whole run stays within 100 s.
  - of: ["steps[0]"]
    confidence: speculated
    source: S0.7
    note: >-
      Some suspected an update (also S1.10). From the first upgrade to the start of the rollback is two hours divided by
      k = 144, or 50 s (S1.3).
  - of: ["steps[1]", "steps[2]", "steps[3]"]
    confidence: reported
    source: S0.10
    note: Users restarted their phones. The count (one to three times, two on average) and the timing are assumed (4.2).
  - of: ["steps[4]"]
    confidence: derived
    source: S1.3
    note: The service recovered after about two hours; 7200 s divided by k = 144 is 50 s. The fix was never published.
  - of: [validity.lag_p99]
    confidence: assumed
    note: With more lag than this, the results would measure the load generator.
  - of: [settle.stable_for, settle.timeout, drain_timeout]
    confidence: assumed
    note: Longer than the maximum back-off.
  - of: [profiles.documented]
    confidence: derived
    source: "4.0"
    note: Durations are those of the incident. The population, its rates and the budgets are assumed.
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
      ratios.fault_to_election.waived.value: 12000 to 24000
      ratios.login_capacity:
        waived:
          why: With so few sessions, the documented ratio would need a limit of less than one login per second.
