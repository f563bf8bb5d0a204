# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: telegram-2014-surge
description: >-
  Sign-ups with address book imports surge to 17 times the usual rate and overload Europe until servers are added. Other
  zones are unaffected, and no phantom contact appears.
background: |
  On 22 February 2014, while WhatsApp was down, Telegram had 100 sign-ups per second, up from 500,000 per day. It
  reported connection problems in Europe and that it was adding servers; the press reported two hours of downtime there.
  Here five hours take 30 s (k = 600) and one user stands for 600, so rates are unchanged. Users are served in their own
  zone. Europe's one server is near capacity before the surge and overloaded during it. It keeps serving existing users
  and rejects sign-ups until two servers are added after 8 and 10 s.
incident:
  event: Telegram, as users arrived from WhatsApp
  date: "2014-02-22"
  lasted: five hours at 100 sign-ups per second; the press reported two hours of downtime
  mechanism: 17 times the usual sign-up rate
  confidence: documented
  time_scale: 600
  timeline:
    - { after: 0s, what: "100 sign-ups per second, and connection problems in Europe", source: S3.7 }
    - { after: 5h, what: "1.8 million users have signed up, and more servers are being added", confidence: derived, source: S3.9 }
  links:
    - https://www.ubergizmo.com/2014/02/telegram-gains-millions-of-new-users-after-whatsapp-outage/
    - https://www.adweek.com/digital/16-billion-whatsapp-goes-down-for-four-hours-losing-millions-of-users/
scope:
  covered:
    - 100 sign-ups per second, 17 times the usual rate, some repeated or concurrent for the same phone number
    - accepted sign-ups persist, and each phone number has one account
    - address books are imported throughout, and every contact traces to an import
    - Europe is overloaded and rejects sign-ups, while the other zones are unaffected
    - two servers added during the surge take over two thirds of Europe, which accepts sign-ups again before the surge ends
    - users near a server get low latency
  not_covered:
    - verification codes and their delivery to phones
    - the two hours of downtime in Europe that the press reported
    - the decay to the next day's mean rate
seed: 2014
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
  capacity_by_zone: { europe: 50/s }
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
    # Europe rejects sign-ups but keeps serving existing users, apart from about one message in 50.
    - sign_up[zone:europe].success < 95%
    - send[zone:europe].success >= 96%
    # The other zones are unaffected.
    - sign_up[zone:b].success >= 99.5%
    - sign_up[zone:c].success >= 99.5%
    - sign_up[zone:d].success >= 99.5%
    - sign_up[zone:e].success >= 99.5%
    - send[zone:b].success >= 99.9%
    - send[zone:c].success >= 99.9%
    - send[zone:d].success >= 99.9%
    - send[zone:e].success >= 99.9%
    - send[zone:b].p99 < 500ms
    - send[zone:c].p99 < 500ms
    - send[zone:d].p99 < 500ms
    - send[zone:e].p99 < 500ms
  recovery:
    # The added servers end the overload before the surge ends.
    - sign_up[fault:1-load].time_to_recover < 20s
    - send.worst_gap < 1s
    - deliver.drained < 2s
  checks: all
portable:
  description: The load rises to 17 times its usual rate for 30 s, and a server is added after 8 s.
  not_carried_over:
    - sign-ups and address book imports; the system's own load is multiplied
    - one zone at its capacity; whether the surge overloads the system depends on its load and on the host
    - the move of shards to two new servers; one joins, and another replica of the same data may add work instead of capacity
  settle: { timeout: 90s }
  timelines:
    - needs: [system.operations.add_member]
      system: { spares: 1 }
      steps: &surge
        - at: 0s
          load: { factor: 17.24 }
          heal_after: 30s
        - at: 8s
          add_nodes: { nodes: [$spare], expect_outcome: completed, timeout: 2m }
    - needs: [system.operations.after_join]
      system: { spares: 1 }
      steps: *surge
ratios:
  utilisation:
    waived:
      value: 66.1 % to 164.7 %
      why: >-
        Not published. Europe was reported as saturated, and the model assumes 70 to 90 % before the surge (4.4),
        slightly more than here. Europe's server has a capacity of 50 send-equivalents per second, and is offered 33
        before the surge and 82 during it.
  login_capacity:
    waived:
      why: No login data was published, and existing users did not have to log in again.
  retry_amplification:
    waived:
      why: Not published. Here retries are limited by a budget, and each is recorded.
  surge:
    kept:
      value: "17.24"
      why: 500,000 per day is 5.8/s, and 100/s is 17.3 times that. Here 5.8/s is multiplied by 17.24, which gives 100/s.
  fan_out:
    waived:
      value: "2"
      why: Not published. Accounts were active on several devices at once (S3.16); here on two.
  fault_to_election:
    waived:
      why: Nodes never lose contact.
  outage_to_ttl:
    waived:
      why: Nothing expires in this scenario.
provenance:
  - of: [system.nodes, system.zones]
    confidence: reported
    source: "2.1"
    note: Servers were in five locations, one of which served Europe.
  - of: [system.latency_between_zones]
    confidence: assumed
    note: A ring of five locations with 10 ms between neighbours. The real ones are farther apart.
  - of: [system.spares, "steps[1].at", "steps[1].move_replica", "steps[2].at", "steps[2].move_replica"]
    confidence: assumed
    source: S3.7
    note: The addition of servers is documented; their number and timing are not.
  - of: [system.shards, system.replicas]
    confidence: assumed
    note: Three shards per zone, so that two more servers in a zone can take over one each.
  - of: [system.capacity, system.capacity_by_zone]
    confidence: assumed
    source: "4.4"
    note: >-
      The model assumes Europe at 70 to 90 % before the surge, slightly more than here, and the other zones far below
      capacity; see the ratio utilisation.
  - of: [system.login_limit]
    confidence: assumed
    note: Not significant here.
  - of: ["load[0].rate"]
    confidence: derived
    source: "2.1"
    note: The press reported 500,000 new users per day in the preceding days, which is 5.8/s.
  - of: ["load[0].sign_up"]
    confidence: assumed
    note: Users who already have an account or submit twice. Accepted sign-ups must result in one account.
  - of: ["load[1].send.users", "load[1].send.size", "load[1].rate", "load[1].probe", "load[2].contacts.users", "load[2].rate"]
    confidence: assumed
    source: "4.0"
    note: Absolute sizes are not preserved. The probes stand for existing users, with 10 messages/s on each shard.
  - of: ["load[1].send.devices", "load[2].contacts.devices"]
    confidence: reported
    source: S3.16
    note: Several devices at once; the number is assumed.
  - of: ["load[2].contacts.book", "load[2].contacts.import_percent"]
    confidence: assumed
    source: S3.15
    note: Mixed-up address books were reported; their size was not.
  - of: ["load[0].retry", "load[0].timeout", "load[1].retry", "load[1].timeout", "load[2].retry", "load[2].timeout"]
    confidence: assumed
    source: "4.0"
    note: How long a client keeps trying. Protocol timers are not scaled.
  - of: [steady_state.for, steady_state.timeout]
    confidence: assumed
    note: Long enough for a baseline, while the whole run stays within 100 s.
  - of: ["steps[0].load.factor"]
    confidence: derived
    source: S3.7
    note: 100/s divided by 5.8/s. Time and users are scaled by the same factor, so the rate is unchanged.
  - of: ["steps[0].at", "steps[0].heal_after"]
    confidence: derived
    source: S3.9
    note: 1.8 million at 100/s is five hours, which divided by k = 600 is 30 s.
  - of: [validity.lag_p99, validity.min_operations]
    confidence: assumed
    note: >-
      With more lag than this, the results would measure the load generator. Address book operations are rare before the
      surge.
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
      The real five hours, with 100 sessions and a hundredth of the real sign-up rate, which peaks at one per second.
      That is too little to overload Europe. Servers are added after two hours. Use `--backend sim`.
    set:
      incident.time_scale: 1
      status_interval: 1s
      system.shards: 6
      # Fewer heartbeats make the simulation faster.
      system.election_timeout: 1500ms
      "load[0].rate": 0.058/s
      "load[1].send.users": 35
      "load[1].rate": 0.05/s
      "load[1].probe": 0.25/s
      "load[2].rate": 0.02/s
      steady_state: { for: 5m, timeout: 15m, require: ["send.success >= 99%", "send.p99 < 1s", "deliver.p99 < 1s"] }
      "steps[0].heal_after": 5h
      "steps[1].at": 2h
      "steps[2].at": 125m
      # At these rates, a shorter window has too few operations to show a recovery.
      settle: { stable_for: 2m, timeout: 10m }
      drain_timeout: 2m
      expect.slo: ["sign_up.success >= 99.5%", "send.success >= 99.5%"]
      expect.recovery: ["deliver.drained < 1m"]
      ratios.utilisation:
        waived:
          why: The load is far below every server's capacity.
