# yaml-language-server: $schema=../scenario.schema.json
# Sources, scaling and limits: docs/outages/2014-02-22-telegram.md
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
    - { after: 0s, what: "100 sign-ups per second, and connection problems in Europe" }
    - { after: 5h, what: "1.8 million users have signed up, and more servers are being added", confidence: derived }
  links:
    - https://www.ubergizmo.com/2014/02/telegram-gains-millions-of-new-users-after-whatsapp-outage/
    - https://www.adweek.com/digital/16-billion-whatsapp-goes-down-for-four-hours-losing-millions-of-users/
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
    rate: 5.8/s # 500,000 per day.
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
  - { at: 0s, load: { factor: 17.24 }, heal_after: 30s }
  - at: 8s
    # Europe's one server has three shards. Each new server takes one.
    move_replica: { shard: 0, to: { node: n6 } }
  - { at: 10s, move_replica: { shard: 5, to: { node: n11 } } }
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
    - needs: ["load[0].send", system.operations.after_join]
      system: { spares: 1 }
      steps: &logins
        # An assumed half of the users stand in for the new ones: they log in as the surge begins.
        - &away { at: 0s, disconnect: { share: 0.5 }, heal_after: 3s }
        - &rise { at: 3s, load: { factor: 17.24 }, heal_after: 30s }
        - { at: 11s, add_nodes: { nodes: [$spare], expect_outcome: completed, timeout: 2m } }
    - { needs: ["load[0].send", system.operations.add_member], system: { spares: 1 }, steps: *logins }
    - { needs: [system.kind=messaging], system: { spares: 1 }, steps: *logins }
    - { needs: ["load[0].send"], not_carried_over: [the added server; the system has no operation for it], steps: [*away, *rise] }
    - needs: [system.operations.add_member]
      system: { spares: 1 }
      steps: &surge
        - { at: 0s, load: { factor: 17.24 }, heal_after: 30s }
        - at: 8s
          add_nodes: { nodes: [$spare], expect_outcome: completed, timeout: 2m }
    - needs: [system.operations.after_join]
      system: { spares: 1 }
      steps: *surge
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
      "load[3].rate": 0.02/s
      steady_state: { for: 5m, timeout: 15m, require: ["send.success >= 99%", "send.p99 < 1s", "deliver.p99 < 1s"] }
      "steps[0].heal_after": 5h
      "steps[1].at": 2h
      "steps[2].at": 125m
      # At these rates, a shorter window has too few operations to show a recovery.
      settle: { stable_for: 2m, timeout: 10m }
      drain_timeout: 2m
      expect.slo: ["sign_up.success >= 99.5%", "send.success >= 99.5%"]
      expect.recovery: ["deliver.drained < 1m"]
