# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: whatsapp-2014-migration
description: >-
  Half of the shards move to new servers under write load. A source is killed during the copy, and the controller at a
  cut-over. Each shard always has one owner, and no acknowledged message is lost.
background: |
  During WhatsApp's outage on 22 February 2014, experts quoted by the press suggested a server migration after the
  acquisition. This was never confirmed: the operator blamed a router, and three years later the service had not moved.
  This scenario tests the speculation (k = 210): two of four shards move live from n1, n2 and n3 to the buyer's n4, n5
  and n6. A source node is killed, and later the migration controller. A well-run migration costs users seconds, so the
  speculation would need more than that to explain hours.
incident:
  event: WhatsApp, all users
  date: "2014-02-22"
  lasted: 210 minutes; other press reports give more than three, four, and more than five hours
  mechanism: a server migration after the acquisition
  confidence: speculated
  time_scale: 210
  timeline:
    - { after: 0s, what: "19:00 UTC - unavailable for many users; phones are stuck connecting", confidence: reported, source: "2.1" }
    - { after: 3h 30m, what: "22:30 - the outage ends, according to the two sources that give 210 minutes", confidence: reported, source: "2.1" }
    - { after: 3h 47m, what: "22:47 - the operator reports recovery", confidence: reported, source: "2.1" }
    - { after: 4h, what: "23:00 - back to normal, as seen from Spain", confidence: reported, source: "2.1" }
  links:
    - https://www.reuters.com/article/us-facebook-whatsapp-idUSBREA1L15220140223
    - https://highscalability.com/how-whatsapp-grew-to-nearly-500-million-users-11000-cores-an/
    - https://www.cnbc.com/2017/06/07/facebook-planning-to-move-whatsapp-off-ibms-public-cloud.html
scope:
  covered:
    - half of the shards move with all their replicas to another set of servers, under write load
    - the source is killed after one of the first shard's three replicas has moved, and the controller at a cut-over
    - only its owners serve a shard, before, during and after its move
    - a reader with a stale shard map is either rejected or served by the current owner
  not_covered:
    - a migration between distant sites, over a slow or faulty network
seed: 20140222
system:
  kind: messaging
  nodes: 3
  spares: 3
  shards: 4
  replicas: 3
  login_limit: 195/s
  stale_reader: true
load:
  - send: { users: 300, devices: 2, size: 256B }
    rate: 60/s
    retry: { attempts: 5, base: 100ms, cap: 2s }
    timeout: 2s
    probe: 20/s
steady_state:
  for: 8s
  timeout: 30s
  require: ["send.success >= 99%", "send.p99 < 1s"]
steps:
  - at: 0s
    migrate:
      shards: [0]
      to: { nodes: [n4, n5, n6] }
      throttle: { bytes_per_second: 262144 }
      interrupt: { at: 33%, with: { kill: source }, heal_after: 3s }
      expect_outcome: completed
      timeout: 25s
  - when: { event: steady, timeout: 30s }
    move_replica:
      shard: 1
      from: { nodes: [n1, n2, n3] }
      to: { nodes: [n4, n5, n6] }
      interrupt: { at: enter_joint, with: { kill: controller } }
      expect_outcome: completed
      timeout: 20s
  - when: { event: steady, timeout: 25s }
    migrate: { shards: [1], to: { nodes: [n4, n5, n6] }, throttle: { bytes_per_second: 262144 }, timeout: 20s }
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
validity: { lag_p99: 5ms }
expect:
  recovery:
    - send.worst_gap < 1500ms
    - send.time_to_recover_after_heal < 10s
    - deliver.drained < 3s
  checks: all
portable:
  description: Two servers are replaced by empty ones under load, and the source of the first copy is killed.
  not_carried_over:
    - the move of single shards to other hosts; a whole server is erased, and an empty one joins under its name
    - the throttled copy of a large data set; there is only the data that the run has written
    - the kill of the migration controller at a cut-over; the leader is replaced instead
  settle: { timeout: 90s }
  timelines:
    - needs: [system.operations.remove_member]
      steps: &replacements
        - at: 0s
          replace_node:
            on: any_follower
            interrupt: { at: start, with: { kill: source }, heal_after: 3s }
            expect_outcome: completed
            timeout: 2m
        - when: { event: steady, timeout: 60s }
          replace_node: { on: leader, expect_outcome: completed, timeout: 2m }
    - not_carried_over:
        - the change of membership; the system has no `operations.remove_member`, so the others are not told of the erasure
      system: { operations: { remove_member: [] } }
      steps: *replacements
ratios:
  utilisation:
    waived:
      why: Not published. The operator's engineer said that load was not the cause.
  login_capacity:
    kept:
      value: 5.03 %
      why: >-
        147 M connections at 230 K logins/s take 639 s, or 5.07 % of the 12600 s outage. Here 12 of 600 sessions log in
        as a burst and the rest at 195/s, which takes 3.02 s of 60 s (210 minutes at k = 210).
  retry_amplification:
    waived:
      why: Not published for this incident. Here retries are limited by a budget, and each is recorded.
  surge:
    waived:
      why: That day's sign-ups went to another service, and other scenarios cover them.
  fan_out:
    kept:
      value: "2"
      why: >-
        19 billion messages in and 40 billion out is a fan-out of 2.1; two devices per recipient give 2. Copies to the
        sender's own devices, which did not exist in 2014, are additional.
  fault_to_election:
    kept:
      value: 5 to 10
      why: The killed node is down for 3 s, several times the unscaled election timeout of 300 to 600 ms.
  outage_to_ttl:
    waived:
      why: Nothing expires in this version; it has no discovery records or self-destructing messages.
provenance:
  - of: [system.nodes, system.spares, system.replicas]
    confidence: speculated
    source: "4.1"
    note: >-
      Both sets of servers have the same size. Three replicas are the fewest that tolerate one failure. The real system
      had about 550 servers, in pairs.
  - of: [system.stale_reader]
    confidence: speculated
    source: "4.1"
    note: The model has a client that routes on stale metadata, as a Reddit service did during its 2016 migration.
  - of: [system.shards]
    confidence: assumed
    source: "2.1"
    note: Services were partitioned 2 to 32 ways.
  - of: [system.login_limit]
    confidence: derived
    source: "2.1"
    note: >-
      600 sessions in about 5.07 % of 60 s, rounded to whole logins for each of three nodes; see the ratio
      login_capacity.
  - of: ["load[0].send.users"]
    confidence: assumed
    source: "4.0"
    note: Ratios are preserved, not absolute sizes. Two devices per user give 600 sessions.
  - of: ["load[0].send.devices"]
    confidence: derived
    source: "2.1"
    note: A fan-out of 40/19 = 2.1, rounded to whole devices.
  - of: ["load[0].send.size", "load[0].probe"]
    confidence: assumed
    note: Not significant here; low enough for a laptop.
  - of: ["load[0].rate"]
    confidence: assumed
    source: "4.1"
    note: Almost twice the real 342 K/s divided by 10,000, so that a gap at a cut-over is visible.
  - of: ["load[0].retry", "load[0].timeout"]
    confidence: assumed
    source: "4.0"
    note: How long a client keeps trying. Protocol timers are not scaled.
  - of: [steady_state.for, steady_state.timeout]
    confidence: assumed
    note: Long enough for a tight baseline, while the whole run stays within two minutes.
  - of: ["steps[0].at", "steps[0].migrate.timeout", "steps[1]", "steps[2]"]
    confidence: assumed
    note: The steps run in sequence, within two minutes in total.
  - of: ["steps[0].migrate.shards", "steps[1].move_replica.shard", "steps[2].migrate.shards"]
    confidence: speculated
    source: "4.1"
    note: The model moves half of the shards. The migration itself is speculation by experts in the press (S3.5).
  - of: ["steps[0].migrate.interrupt"]
    confidence: speculated
    source: "4.1"
    note: >-
      The model kills the source halfway through the copy, when one of three replicas has moved and the second is
      moving. 3 s is several election timeouts.
  - of: ["steps[0].migrate.throttle", "steps[2].migrate.throttle"]
    confidence: assumed
    note: Throttles only snapshots. Entries still in the log are copied at replication speed.
  - of: [validity.lag_p99]
    confidence: assumed
    note: With more lag than this, the results would measure the load generator.
  - of: [settle.stable_for, settle.timeout, drain_timeout]
    confidence: assumed
    note: "`stable_for` is longer than any protocol timeout."
  - of: [profiles.documented]
    confidence: derived
    source: "4.0"
    note: Durations are those of the incident. The population, its rates and the budgets are assumed.
profiles:
  documented:
    description: >-
      The moves are spread over the real 210 minutes, with 50 users on two devices each, who send 10 messages per
      second. Use `--backend sim`.
    set:
      incident.time_scale: 1
      status_interval: 1s
      steady_state.for: 1m
      steady_state.timeout: 10m
      "load[0].send.users": 50
      "load[0].rate": 10/s
      # A slower probe could not resolve the budget for `worst_gap`.
      "load[0].probe": 3/s
      "steps[0].migrate.timeout": 10m
      "steps[1]":
        at: 105m
        move_replica:
          shard: 1
          from: { nodes: [n1, n2, n3] }
          to: { nodes: [n4, n5, n6] }
          interrupt: { at: enter_joint, with: { kill: controller } }
          expect_outcome: completed
          timeout: 10m
      "steps[2]":
        at: 210m
        migrate: { shards: [1], to: { nodes: [n4, n5, n6] }, throttle: { bytes_per_second: 262144 }, timeout: 10m }
      expect.recovery:
        - send.worst_gap < 3s
        - send.time_to_recover_after_heal < 10s
        - deliver.drained < 3s
      ratios.login_capacity:
        waived:
          why: With so few sessions, the documented ratio would need a limit of less than one login per second.
