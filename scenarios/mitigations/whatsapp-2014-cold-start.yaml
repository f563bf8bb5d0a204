# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: whatsapp-2014-cold-start
description: >-
  The network between all servers heals, but the message storm continues. Everything is stopped and restarted in order,
  and all users log in again.
background: |
  On 22 February 2014 all of WhatsApp's servers disconnected and reconnected at once. The process groups that track user
  locations exchanged O(n^3) messages, and queues grew from zero to four million in seconds. Recovery took a full stop
  and restart, the first in years. Here 210 minutes take 30 s (k = 420). Gateways broadcast their full state on every
  reconnect, and a member with a full queue appears dead and then reconnects. The storm therefore outlasts its cause,
  until everything is stopped and restarted in order, and all users log in again.
incident:
  event: WhatsApp, all users
  date: "2014-02-22"
  lasted: 210 minutes; other press reports give more than three, four, and more than five hours
  mechanism: reconnecting servers exchanged O(n^3) messages until the whole system was stopped and restarted
  confidence: documented
  time_scale: 420
  timeline:
    - { after: 0s, what: "19:00 UTC - unavailable for many users; phones are stuck connecting", confidence: reported, source: "2.1" }
    - { after: 3h 30m, what: "22:30 - the outage ends, according to the two sources that give 210 minutes", confidence: reported, source: "2.1" }
    - { after: 3h 47m, what: "22:47 - the operator reports recovery", confidence: reported, source: "2.1" }
    - { after: 4h, what: "23:00 - back to normal, as seen from Spain", confidence: reported, source: "2.1" }
  links:
    - https://www.reuters.com/article/us-facebook-whatsapp-idUSBREA1L15220140223
    - https://highscalability.com/how-whatsapp-grew-to-nearly-500-million-users-11000-cores-an/
scope:
  covered:
    - the message storm continues after the network heals
    - phones stay connected to gateways that can neither register nor locate users
    - everything stops at once and restarts in order, each component healthy before the next starts
    - all sessions log in again, within the login limit
    - no acknowledged message is lost, duplicated or reordered
  not_covered:
    - the diagnosis, which took most of the time
    - servers that store messages only in transit, and server pairs instead of majorities
seed: 2014
system:
  kind: messaging
  nodes: 3
  zones: [west, east]
  shards: 4
  login_limit: 381/s
  gateways: 3
  discovery: { ttl: 500ms, negative_ttl: 500ms }
  registry: { mode: naive, members: 3, queue: 400 }
load:
  - send: { users: 300, devices: 2, size: 256B }
    rate: 150/s
    retry: { attempts: 5, base: 100ms, cap: 2s }
    timeout: 2s
    probe: 20/s
steady_state:
  for: 10s
  timeout: 25s
  require: ["send.success >= 99%", "send.p99 < 1s"]
steps:
  - at: 0s
    flap: { partition: { all_nodes: true, plane: peer }, on: 3s, off: 2s, times: 3 }
  - at: 24s
    stop_all: { start: [nodes, gateways] }
    heal_after: 6s
  - at: 42s
    restart_clients: { share: 1 }
settle: { stable_for: 2s, timeout: 20s }
drain_timeout: 10s
validity: { lag_p99: 5ms }
expect:
  recovery:
    # Healing the network is not enough: the service is down from the first partition until the restart at 30 s. A few
    # messages may pass at the last reconnect, at 13 s, before the storm fills the queues.
    - send.downtime > 28s
    - send.worst_gap > 15s
    - send[fault:2-stop_all].time_to_first_success_after_heal < 2s
    - send.time_to_recover_after_heal < 5s
    - send[fault:3-restart_clients].sessions_back < 6s
    - deliver.drained < 6s
    - deliver.time_to_full_recovery < 8s
  checks: all
ratios:
  utilisation:
    waived:
      why: Not published. The operator's engineer said that load was not the cause.
  login_capacity:
    kept:
      value: 5.07 %
      why: >-
        147 M connections at 230 K logins/s take 639 s, or 5.07 % of the 12600 s outage. Here 21 of 600 sessions log in
        as a burst and the rest at 381/s, which takes 1.52 s of 30 s.
  retry_amplification:
    waived:
      why: Not published for this incident. Here retries are limited by a budget, and each is recorded.
  surge:
    waived:
      why: That day's sign-ups went to another service.
  fan_out:
    kept:
      value: "2"
      why: 19 billion messages in and 40 billion out is a fan-out of 2.1; two devices per recipient give 2.
  fault_to_election:
    kept:
      value: 5 to 10
      why: Each 3 s partition is several times the unscaled election timeout of 300 to 600 ms.
  outage_to_ttl:
    waived:
      why: No TTL was published.
provenance:
  - of: [system.nodes, system.shards]
    confidence: assumed
    source: "4.1"
    note: >-
      The fewest replicas that tolerate one failure. Services were partitioned 2 to 32 ways, and the real system had
      about 550 servers.
  - of: [system.zones]
    confidence: reported
    source: "2.1"
    note: Two data centres.
  - of: [system.login_limit]
    confidence: derived
    source: "2.1"
    note: >-
      600 sessions in about 5.07 % of 30 s, rounded to whole logins for each of three nodes; see the ratio
      login_capacity.
  - of: [system.gateways, system.registry.members]
    confidence: assumed
    source: "2.1"
    note: The real group size is unknown. Here a storm outlasts its cause from 18 members in six gateways upward.
  - of: [system.registry.queue]
    confidence: derived
    source: "2.1"
    note: Queues grew from zero to 4 million in seconds; divided by 10,000, that is 400.
  - of: [system.discovery.ttl, system.discovery.negative_ttl]
    confidence: assumed
    note: Short, so that a client quickly finds another gateway when one is gone.
  - of: ["load[0].send", "load[0].rate", "load[0].probe"]
    confidence: assumed
    source: "4.0"
    note: Absolute sizes are not preserved. Two devices per user is the documented fan-out of 40/19 = 2.1, rounded.
  - of: ["load[0].retry", "load[0].timeout"]
    confidence: assumed
    source: "4.0"
    note: How long a client keeps trying. Protocol timers are not scaled.
  - of: [steady_state.for, steady_state.timeout]
    confidence: assumed
    note: Long enough for a baseline.
  - of: ["steps[0].at", "steps[0].flap.on", "steps[0].flap.off", "steps[0].flap.times"]
    confidence: assumed
    source: "4.1"
    note: Three partitions of 5 to 10 election timeouts each, with gaps in which the servers reconnect.
  - of: ["steps[1].stop_all"]
    confidence: documented
    source: "2.1"
    note: The full stop and restart is documented. The order, and waiting for each component to be healthy, are assumed.
  - of: ["steps[1].at", "steps[1].heal_after"]
    confidence: derived
    source: "2.1"
    note: The restart is at 12600 s divided by k = 420, or 30 s. The duration of the stop is assumed.
  - of: ["steps[2]"]
    confidence: assumed
    source: "2.1"
    note: >-
      It is inferred that all users had to log in again after the restart. The duration follows from 147 M sessions at
      230 K/s.
  - of: [validity.lag_p99]
    confidence: assumed
    note: With more lag than this, the results would measure the load generator.
  - of: [settle.stable_for, settle.timeout, drain_timeout]
    confidence: assumed
    note: Longer than a client keeps trying.
