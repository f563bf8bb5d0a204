# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: telegram-2021-surge
description: >-
  While one service is down, its users sign up at another at 11 times the usual rate. That service is slow in the
  Americas and loses a server at the peak, but nearly all users see no errors.
background: |
  On 4 October 2021, while Facebook, Instagram and WhatsApp were down, more than 70 million users joined Telegram, which
  had about 500 million. Its founder wrote that growth was an order of magnitude above normal, and that the service may
  have been slow for some in the Americas but worked flawlessly for the vast majority. Here two services run side by
  side, and six hours take 30 s (k = 720). A user with no success at the first for 2 s signs up at the second, where
  connections in the Americas are slow for a while and a server is killed at the peak.
incident:
  event: Telegram, as users arrived from WhatsApp
  date: "2021-10-04"
  lasted: more than six hours; 70 million users joined that day
  mechanism: users of a failed service signed up at another
  confidence: documented
  time_scale: 720
  timeline:
    - { after: 0s, what: "15:40 UTC - DNS for Facebook, Instagram and WhatsApp is withdrawn", source: "2.3" }
    - { after: 10m, what: "15:50 - the DNS records expire from external caches", source: "2.3" }
    - { after: 5h 40m, what: "21:20 - DNS resolves again", source: "2.3" }
    - { after: 6h, what: "after more than six hours users can return; 70 million have joined", source: S2.8 }
  links:
    - https://t.me/durov/170
scope:
  covered:
    - two services share one population; a user who fails at one signs up at the other, once, with the same phone number
    - failures at the first service raise sign-ups at the second by an order of magnitude
    - connections in the Americas are slow for part of the surge
    - a server of the second service is killed at the peak, and no acknowledged write is lost
    - at least 99 % of users have a success rate of at least 99.9 %
    - some users return when their service recovers
  not_covered:
    - the cause of the first service's outage (see meta-2021-backbone)
    - what new users do after signing up
    - one zone being closer to capacity than the others; here a zone's connections are slow instead
    - the 1:7 ratio of new to existing users; here 500 join 200 (see the ratio surge)
seed: 2021
systems:
  t:
    kind: messaging
    nodes: 3
    zones: [americas, europe, asia]
    # With one shard, the leader's capacity is the service's capacity.
    shards: 1
    capacity: 800/s
    gateways: 1
  w:
    kind: messaging
    nodes: 3
    shards: 1
load:
  - send: { users: 500, devices: 1, size: 256B }
    rate: 45/s
    retry: { attempts: 5, base: 100ms, cap: 1s, budget: false }
    timeout: 2s
    probe: 10/s
    system: w
  - sign_up: { again_percent: 0, at_once_percent: 0, spillover: { of: w, after: 2s, return_percent: 30 } }
    rate: 1.5/s
    retry: { attempts: 8, base: 100ms, cap: 1s, budget: false }
    timeout: 2s
    system: t
  - send: { users: 200, devices: 1, size: 256B }
    rate: 40/s
    retry: { attempts: 8, base: 50ms, cap: 1s, budget: false }
    timeout: 2s
    probe: 10/s
    system: t
steady_state:
  for: 8s
  timeout: 20s
  require:
    - send.success >= 99%
    - send.p99 < 1s
    - deliver.success >= 99%
    - deliver.p99 < 1s
    - sign_up[system:t].success >= 99%
    - sign_up[system:t].p99 < 1s
steps:
  - at: 0s
    partition: { all_nodes: true }
    heal_after: 30s
    system: w
  - at: 8s
    delay: { from: { gateway: gw-americas-1 }, to: { gateway: gw-americas-1 }, plane: client, delay: 100ms, jitter: 100ms }
    heal_after: 20s
    system: t
  - at: 16s
    kill: { leader_of: { shard: 0 } }
    heal_after: 5s
    system: t
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
# There are few sign-ups before the surge.
validity: { lag_p99: 5ms, min_operations: 10 }
expect:
  slo:
    # The founder reported flawless service for the vast majority.
    - send[system:t].users_within_slo >= 99%
    - sign_up[system:t].users_within_slo >= 99%
    # The Americas are slow but still served, and the other zones are barely affected.
    - send[system:t,zone:americas].p99 < 2s
    - send[system:t,zone:europe].p90 < 1s
    - send[system:t,zone:asia].p90 < 1s
  recovery:
    - send[system:w].worst_gap > 25s
    - send[system:w].time_to_recover_after_heal < 3s
    - send[system:t].worst_gap < 2s
    - send[system:t,fault:3-kill].time_to_recover < 5s
    - deliver.drained < 6s
  checks: all
ratios:
  utilisation:
    waived:
      why: >-
        Not published. At the peak, 46 sign-ups and 50 messages per second cost as much as 142 messages, of a capacity
        of 800. With a capacity of 200, retries add to the load and no request succeeds.
  login_capacity:
    waived:
      why: No login data was published, and existing users did not have to log in again.
  retry_amplification:
    waived:
      why: Not published for this service. The number of retries is limited, and each is recorded.
  surge:
    kept:
      value: "11.4"
      why: >-
        Growth was an order of magnitude above normal, or 47 times the previous year's rate. Here 45 users per second
        fail at the other service, fewer and fewer of them for the first time. That averages 15.5 sign-ups/s over the
        outage, on top of the usual 1.5. The ratio of new to existing users (14 %) is not preserved, because only load
        matters, and 200 frequent senders cause as much as thousands of occasional ones.
  fan_out:
    waived:
      value: "1"
      why: Not published. Each recipient has one device.
  fault_to_election:
    waived:
      value: 8.3 to 16.7
      why: >-
        No election time was published. The value is a server's 5 s of downtime divided by the 300 to 600 ms that an
        election takes here.
  outage_to_ttl:
    waived:
      why: Nothing expires in this scenario; see meta-2021-backbone for expiring DNS records.
provenance:
  - of: [systems.t.nodes, systems.t.shards, systems.w.nodes, systems.w.shards]
    confidence: assumed
    source: "4.5"
    note: The fewest replicas that tolerate one failure. One shard, so that its capacity is the service's.
  - of: [systems.t.zones, systems.t.gateways]
    confidence: reported
    source: "2.3"
    note: >-
      The service was slower in the Americas and, being distributed, stable elsewhere. One gateway per zone lets a
      single zone's connections be slowed.
  - of: [systems.t.capacity]
    confidence: assumed
    source: "4.0"
    note: It is documented that the service coped, but not how much headroom it had. See the ratio utilisation.
  - of: ["load[0].send.users"]
    confidence: derived
    source: S2.8
    note: The 500 users stand for the 70 million who moved, not the two billion who could have.
  - of: ["load[0].rate"]
    confidence: derived
    source: "4.5"
    note: >-
      Nearly every user tries to send during the outage. 70 million in six hours is 3240/s; dividing users by 150,000
      and time by 720 gives 15.5/s.
  - of: ["load[0].probe", "load[0].send.devices", "load[0].send.size", "load[2].rate", "load[2].probe", "load[2].send"]
    confidence: assumed
    source: "4.0"
    note: Absolute sizes are not preserved. High enough to show a gap, and low enough for a laptop.
  - of: ["load[1].rate"]
    confidence: derived
    source: "4.5"
    note: A tenth of the surge, to match the order of magnitude.
  - of: ["load[1].sign_up.again_percent", "load[1].sign_up.at_once_percent"]
    confidence: assumed
    note: No user submits twice, so each sign-up is one user. telegram-2014-surge has repeated sign-ups.
  - of: ["load[1].sign_up.spillover.after"]
    confidence: assumed
    source: "4.5"
    note: >-
      It is documented that users moved because of the outage, but not how long they waited. Like a client timeout, the
      wait is not scaled.
  - of: ["load[1].sign_up.spillover.return_percent"]
    confidence: assumed
    source: S2.13
    note: It was unknown whether the new users would stay.
  - of: ["load[0].retry"]
    confidence: documented
    source: "2.3"
    note: Apps retried on errors, sometimes aggressively. The number of attempts is assumed.
  - of: ["load[1].retry", "load[2].retry", "load[0].timeout", "load[1].timeout", "load[2].timeout"]
    confidence: assumed
    source: "4.0"
    note: How long a client keeps trying. Protocol timers are not scaled.
  - of: [steady_state.for, steady_state.timeout]
    confidence: assumed
    note: Long enough for a baseline, while the whole run stays within 100 s.
  - of: ["steps[0].partition"]
    confidence: documented
    source: "2.3"
    note: All backbone connections went down.
  - of: ["steps[0].at", "steps[0].heal_after"]
    confidence: derived
    source: S2.2
    note: More than six hours; 21600 s divided by k = 720 is 30 s.
  - of: ["steps[1]"]
    confidence: documented
    source: "2.3"
    note: The slowdown in the Americas is documented. Its size, timing and duration are assumed.
  - of: ["steps[2]"]
    confidence: assumed
    source: "4.5"
    note: No server is known to have failed. The scenario measures what a failure would have cost.
  - of: [validity.min_operations]
    confidence: assumed
    note: The usual 1.5 sign-ups/s give 12 operations during the steady state.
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
      The real six hours. 500 users of the failed service move to one whose 100 users send 5 messages per second. Use
      `--backend sim`.
    set:
      incident.time_scale: 1
      status_interval: 1s
      steady_state.timeout: 90m
      "load[0].rate": 0.0625/s
      "load[0].probe": 2/s
      "load[0].retry": { attempts: 2, base: 1s, cap: 60s, budget: false }
      "load[1].rate": 0.002/s
      "load[2].send.users": 100
      "load[2].rate": 5/s
      "load[2].probe": 1/s
      "steps[0].heal_after": 6h
      "steps[1].at": 96m
      "steps[1].heal_after": 3h
      "steps[2].at": 192m
      steady_state.for: 30m
      steady_state.require: ["send.success >= 99%", "send.p99 < 1s", "deliver.p99 < 1s"]
      # Fewer heartbeats make the simulation faster.
      systems.w.election_timeout: 1500ms
      validity.min_operations: 3
      # At these rates, a shorter window has too few operations to show a recovery.
      settle: { stable_for: 30m, timeout: 90m }
      drain_timeout: 2m
      expect.recovery:
        - send[system:w].worst_gap > 359m
        - send[system:w].time_to_recover_after_heal < 2m
        - send[system:t].worst_gap < 5s
        - deliver.drained < 2m
      ratios.surge.kept.value: "11.8"
