# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: whatsapp-2014-vlan
description: >-
  The network between all servers flaps for a minute while clients stay connected. No acknowledged message is lost,
  duplicated or reordered.
background: |
  On 22 February 2014, three days after its sale was announced, WhatsApp was down for 3.5 hours, intermittently for some
  users. A router had dropped the VLAN between the servers. They all disconnected and reconnected at once, and ended up
  in a state never seen before. Phones were stuck connecting until the whole system was stopped and restarted. Here 210
  minutes take one minute (k = 210): nine partitions of 4 s, separated by 3 s in which the servers re-elect leaders.
  Clients stay connected throughout.
incident:
  event: WhatsApp, all users
  date: "2014-02-22"
  lasted: 210 minutes; other press reports give more than three, four, and more than five hours
  mechanism: a router dropped a VLAN, and all servers disconnected and reconnected at once
  confidence: documented
  time_scale: 210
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
    - the peer network is cut between all servers while clients stay connected
    - repeated partitions, each several election timeouts long, with partial recoveries in between
  not_covered:
    - >-
      the message storm that made the outage last hours, the full stop, the ordered restart and the login herd (see
      whatsapp-2014-cold-start)
seed: 2014
system:
  kind: messaging
  nodes: 3
  zones: [west, east]
  shards: 4
  login_limit: 393/s
load:
  - send: { users: 600, devices: 2, size: 256B }
    rate: 300/s
    retry: { attempts: 5, base: 100ms, cap: 2s }
    timeout: 2s
    probe: 20/s
steady_state:
  for: 20s
  timeout: 30s
  require: ["send.success >= 99%", "send.p99 < 1s", "deliver.p99 < 1s"]
steps:
  - at: 0s
    flap: { partition: { all_nodes: true, plane: peer }, on: 4s, off: 3s, times: 9 }
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
validity: { lag_p99: 5ms }
expect:
  recovery:
    - send.time_to_first_success_after_heal < 2s
    - send.time_to_recover_after_heal < 5s
    - send.worst_gap < 7s
    - deliver.drained < 8s
    - deliver.time_to_full_recovery < 8s
    # The service fails no more often than the network does.
    - send.relapses < 10
  checks: all
portable:
  description: The network between all servers flaps for a minute while clients stay connected.
  not_carried_over:
    - the fan-out to 1200 devices and the login limit; the load is the system's own
    - the ratio of each cut to the election timeout; a system that takes over 4 s to detect a failure sees only delays
  settle: { timeout: 90s }
  timelines:
    - steps:
        - at: 0s
          flap: { partition: { all_nodes: true, plane: peer }, on: 4s, off: 3s, times: 9 }
ratios:
  utilisation:
    waived:
      why: Not published. The operator's engineer said that load was not the cause.
  login_capacity:
    kept:
      value: 5 %
      why: >-
        147 M connections at 230 K logins/s take 639 s, or 5.07 % of the 12600 s outage. Here 21 of 1200 sessions log in
        as a burst and the rest at 393/s, which takes 3 s of 60 s.
  retry_amplification:
    waived:
      why: Not published for this incident. Here retries are limited by a budget, and each is recorded.
  surge:
    waived:
      why: That day's sign-ups went to another service; see telegram-2014-surge.
  fan_out:
    kept:
      value: "2"
      why: >-
        19 billion messages in and 40 billion out is a fan-out of 2.1; two devices per recipient give 2. Copies to the
        sender's own devices, which did not exist in 2014, are additional.
  fault_to_election:
    kept:
      value: 6.7 to 13.3
      why: Each 4 s partition is several times the unscaled election timeout of 300 to 600 ms.
  outage_to_ttl:
    waived:
      why: Nothing expires in this version; it has no discovery records or self-destructing messages.
provenance:
  - of: [system.nodes]
    confidence: assumed
    source: "4.1"
    note: The fewest replicas that tolerate one failure. The real system had about 550 servers, in pairs.
  - of: [system.zones]
    confidence: reported
    source: "2.1"
    note: Two data centres.
  - of: [system.shards]
    confidence: assumed
    source: "2.1"
    note: Services were partitioned 2 to 32 ways.
  - of: [system.login_limit]
    confidence: derived
    source: "2.1"
    note: >-
      1200 sessions in about 5.07 % of 60 s, rounded to whole logins for each of three nodes; see the ratio
      login_capacity.
  - of: ["load[0].send.users"]
    confidence: assumed
    source: "4.0"
    note: Ratios are preserved, not absolute sizes. Two devices per user give 1200 sessions.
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
    note: About nine times the real 342 K/s divided by 10,000, so that a gap of a few milliseconds is visible.
  - of: ["load[0].retry", "load[0].timeout"]
    confidence: assumed
    source: "4.0"
    note: How long a client keeps trying. Protocol timers are not scaled.
  - of: [steady_state.for, steady_state.timeout]
    confidence: assumed
    note: Long enough for a tight baseline, while the whole run stays within two minutes.
  - of: ["steps[0].at"]
    confidence: assumed
    note: Immediately after the steady state.
  - of: ["steps[0].flap.on", "steps[0].flap.off", "steps[0].flap.times"]
    confidence: derived
    source: "2.1"
    note: >-
      210 minutes divided by k = 210 is 60 s = 9 x 4 s + 8 x 3 s. The press reported an intermittent outage (S3.2). Each
      partition lasts 5 to 13 election timeouts (4.1).
  - of: [validity.lag_p99]
    confidence: assumed
    note: With more lag than this, the results would measure the load generator.
  - of: [settle.stable_for, settle.timeout, drain_timeout]
    confidence: assumed
    note: "`stable_for` is shorter than the gap between two partitions."
  - of: [profiles.documented]
    confidence: derived
    source: "4.0"
    note: Durations are those of the incident. The population, its rates and the budgets are assumed.
profiles:
  documented:
    description: >-
      The real 210 minutes, with 50 users on two devices each, who send 10 messages per second. Use `--backend sim`.
    set:
      incident.time_scale: 1
      status_interval: 1s
      steady_state.for: 1m
      steady_state.timeout: 10m
      "load[0].send.users": 50
      "load[0].rate": 10/s
      "load[0].probe": 1/s
      "load[0].retry": { attempts: 2, base: 1s, cap: 30s }
      "steps[0].flap.on": 14m
      "steps[0].flap.off": 630s
      settle.timeout: 5m
      drain_timeout: 2m
      expect.recovery:
        - send.time_to_recover_after_heal < 1m
        - send.worst_gap < 15m
        - deliver.drained < 1m
      ratios.fault_to_election.kept.value: 1400 to 2800
      ratios.login_capacity:
        waived:
          why: With so few sessions, the documented ratio would need a limit of less than one login per second.
