# yaml-language-server: $schema=../scenario.schema.json
# Sources, scaling and limits: docs/outages/2014-02-22-whatsapp.md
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
    - { after: 0s, what: "19:00 UTC - unavailable for many users; phones are stuck connecting", confidence: reported }
    - { after: 3h 30m, what: "22:30 - the outage ends, according to the two sources that give 210 minutes", confidence: reported }
    - { after: 3h 47m, what: "22:47 - the operator reports recovery", confidence: reported }
    - { after: 4h, what: "23:00 - back to normal, as seen from Spain", confidence: reported }
  links:
    - https://www.reuters.com/article/us-facebook-whatsapp-idUSBREA1L15220140223
    - https://highscalability.com/how-whatsapp-grew-to-nearly-500-million-users-11000-cores-an/
    - https://www.cnbc.com/2017/06/07/facebook-planning-to-move-whatsapp-off-ibms-public-cloud.html
seed: 20140222
system:
  kind: messaging
  nodes: 3
  spares: 3
  shards: 4
  replicas: 3
  login_limit: 195/s # All sessions log in within 5 % of the outage, as in 2014.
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
  min_nodes: 2
  settle: { timeout: 90s }
  timelines:
    - needs: [system.kind=messaging]
      not_carried_over: [the erasure and the second server; one server's replicas move to a spare]
      system: { spares: 1 }
      steps:
        - at: 0s
          migrate:
            shards: all
            from: { node: n1 }
            to: { node: $spare }
            interrupt: { at: 50%, with: { kill: source }, heal_after: 3s }
            expect_outcome: completed
    - needs: ["load[0].send", system.operations.remove_member]
      not_carried_over: [the kill of a copy's source; the system reports no leader to choose it by]
      steps:
        - { at: 0s, replace_node: { on: { node: n2 }, expect_outcome: completed, timeout: 2m } }
        - when: { event: steady, timeout: 60s }
          replace_node: { on: { node: n1 }, expect_outcome: completed, timeout: 2m }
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
      expect.recovery: ["send.worst_gap < 3s", "send.time_to_recover_after_heal < 10s", "deliver.drained < 3s"]
