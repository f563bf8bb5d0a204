# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: meta-2021-backbone
description: >-
  The backbone is cut until an operator is on site. Healthy gateways withdraw from discovery, in-band tools fail, and
  the simultaneous return of all users causes a second dip.
background: |
  On 4 October 2021 a command meant to assess Facebook's backbone passed a buggy audit and took it down for over six
  hours. Healthy DNS servers lost the data centres and withdrew their routes. Operators' tools needed DNS too, so
  engineers went on site. They restored service carefully, to avoid new crashes. Here six hours take 30 s (k = 720): the
  peer network is cut until an operator is on site. All users return at once, then restart their apps together, which
  causes a second dip. The `ramped` profile admits them gradually.
incident:
  event: Facebook, Instagram and WhatsApp, worldwide
  date: "2021-10-04"
  lasted: more than six hours, and more than seven until full recovery
  mechanism: a command took down the backbone, and the DNS servers withdrew their routes
  confidence: documented
  time_scale: 720
  timeline:
    - { after: 0s, what: "15:40 UTC - routes to the DNS servers are withdrawn", source: "2.3" }
    - { after: 10m, what: "15:50 - the DNS records expire from external caches", source: "2.3" }
    - { after: 18m, what: "15:58 - other addresses are still routed, but unusable", source: "2.3" }
    - { after: 5h 10m, what: "20:50 - routes begin to return", confidence: reported, source: "2.3" }
    - { after: 5h 40m, what: "21:20 - DNS resolves again", source: "2.3" }
    - { after: 5h 48m, what: "21:28 - reconnected; services need more time", source: "2.3" }
    - { after: 7h, what: "after seven hours WhatsApp is the last to recover", confidence: reported, source: "2.3" }
  links:
    - https://engineering.fb.com/2021/10/05/networking-traffic/outage-details/
    - https://blog.cloudflare.com/october-2021-facebook-outage/
scope:
  covered:
    - one command cuts the peer network between all servers, and between gateways and servers
    - the health rule withdraws the gateways, and clients find none once their cached records expire
    - in-band tools reach no server, so the outage lasts until an operator is on site
    - clients retry within their limits and restart one to three times
    - all users return at once, and a second dip follows when they restart their apps
    - no acknowledged message is lost, duplicated or reordered
  not_covered:
    - the command and the audit that passed it; only their effect is modelled
    - the 30-fold load on external DNS resolvers and its effect on other platforms (see chat/overload/shared-directory.yaml)
    - power draw and caches of data centres that return from idle
    - one of the three services recovering last
    - partial service within a zone
seed: 2021
# With one shard, the leader's capacity is the service's capacity. It has a single queue, so logged-in users wait behind
# logins.
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  shards: 1
  capacity: 80/s
  disable_protections: [priorities]
  login_limit: 300/s
  gateways: 1
  discovery: { ttl: 830ms, negative_ttl: 830ms, health_rule: "on" }
load:
  - send: { users: 120, devices: 1, size: 256B }
    rate: 30/s
    retry: { attempts: 5, base: 100ms, cap: 1s, budget: false }
    timeout: 2s
    probe: 10/s
steady_state:
  for: 6s
  timeout: 20s
  require: ["send.success >= 99%", "send.p99 < 1s", "deliver.success >= 99%", "deliver.p99 < 1s"]
steps:
  - at: 0s
    until_repaired:
      partition: { all_nodes: true, plane: peer }
      tools: in_band
      noticed_after: 1s
      try_every: 1s
      on_site_after: 30s
  - at: 8s
    restart_clients: { share: 1 }
  - at: 16s
    restart_clients: { share: 0.67 }
  - at: 24s
    restart_clients: { share: 0.33 }
  # The service has recovered by now, with or without a ramp, so any dip that follows is a second one.
  - at: 50s
    restart_clients: { share: 1 }
  - at: 66s
    load: { factor: 1.3 }
    heal_after: 4s
settle: { stable_for: 2s, timeout: 20s }
drain_timeout: 15s
validity: { lag_p99: 5ms }
expect:
  recovery:
    # The gap slightly outlasts the fault: a withdrawn gateway returns after two probes of the store.
    - send.worst_gap > 25s
    - send[fault:1-until_repaired].time_to_first_success_after_heal < 2s
    - send[fault:1-until_repaired].time_to_recover_after_heal < 14s
    # The simultaneous logins overload the service and cause the second dip.
    - send.second_dip > 10%
    - send.relapses >= 1
    - send.time_to_recover_after_heal < 10s
    - deliver.drained < 5s
  checks: all
portable:
  description: All servers lose each other and their clients for 30 s. Then all clients reconnect at once, at three times the load.
  not_carried_over:
    - the withdrawal from DNS and the expiry of cached records; client connections are reset from the start of the cut
    - operator tools that share the failed network; the repair comes at a fixed time
    - the logins of thousands of devices; the storm is the load's own connections, and 5 s at an assumed three times its rate
    - the second dip when users restart their apps
  settle: { timeout: 90s }
  timelines:
    - steps:
        - at: 0s
          partition: { all_nodes: true, plane: peer }
          heal_after: 30s
        - at: 0s
          reset: { from: all, to: all, plane: client }
          heal_after: 30s
        - at: 30s
          load: { factor: 3 }
          heal_after: 5s
ratios:
  utilisation:
    waived:
      why: >-
        Not published. Before the fault, 40 messages/s use half the capacity. When users restart their apps, the logins
        alone are 3 s of work.
  login_capacity:
    waived:
      why: >-
        Not published for that day. To model a simultaneous return, all 120 users may log in within 2 s; in the `ramped`
        profile they take 12 s.
  retry_amplification:
    waived:
      why: >-
        The published factor of 30 is for DNS queries (2.3), which the clients of a zone share here. A message gets up
        to five attempts, and each is recorded.
  surge:
    waived:
      why: That day's sign-ups went to another service; see telegram-2021-surge.
  fan_out:
    waived:
      value: "1"
      why: Not published for 2021. Each recipient has one device.
  fault_to_election:
    waived:
      value: 50 to 100
      why: No election time was published. The value is 30 s divided by the 300 to 600 ms that an election takes here.
  outage_to_ttl:
    kept:
      value: "36.1"
      why: >-
        The routes were withdrawn at 15:40 and external caches expired at 15:50, which is 1/36 of six hours (2.3). Here
        it is 830 ms of 30 s.
provenance:
  - of: [system.nodes, system.zones, system.shards]
    confidence: assumed
    source: "4.3"
    note: Three zones, the fewest replicas that tolerate one failure. One shard, so that its capacity is the service's.
  - of: [system.capacity]
    confidence: assumed
    source: "4.0"
    note: Twice the normal load, so the recovered service can carry all users but not their simultaneous logins.
  - of: [system.disable_protections]
    confidence: assumed
    note: >-
      Whether logged-in users had priority over logins was not published. With priorities, logins do not affect them.
  - of: [system.login_limit]
    confidence: assumed
    source: "2.3"
    note: High enough for all users to log in within one or two seconds, as if there were no limit.
  - of: [system.gateways, system.discovery.health_rule]
    confidence: documented
    source: "2.3"
    note: >-
      DNS servers withdraw their routes when they cannot reach the data centres. Their number is not modelled; each zone
      has one here.
  - of: [system.discovery.ttl]
    confidence: derived
    source: "2.3"
    note: Caches expired ten minutes after the withdrawal, in an outage of six hours; see the ratio outage_to_ttl.
  - of: [system.discovery.negative_ttl]
    confidence: assumed
    source: "2.3"
    note: Negative caching is documented; its duration is not.
  - of: ["load[0].send", "load[0].rate", "load[0].probe"]
    confidence: assumed
    source: "4.0"
    note: Absolute sizes are not preserved. High enough to show a gap, and low enough for a laptop.
  - of: ["load[0].retry"]
    confidence: documented
    source: "2.3"
    note: Apps retried on errors, sometimes aggressively. The number of attempts is assumed.
  - of: ["load[0].timeout"]
    confidence: assumed
    source: "4.0"
    note: How long a client keeps trying. Protocol timers are not scaled.
  - of: [steady_state.for, steady_state.timeout]
    confidence: assumed
    note: Long enough for a baseline, while the whole run stays within 100 s.
  - of: ["steps[0].until_repaired.partition", "steps[0].until_repaired.tools"]
    confidence: documented
    source: "2.3"
    note: >-
      One command took down all backbone connections. The loss of DNS broke many tools, and out-of-band access was down
      too.
  - of: ["steps[0].until_repaired.on_site_after"]
    confidence: derived
    source: S2.2
    note: More than six hours; 21600 s divided by k = 720 is 30 s.
  - of: ["steps[0].at", "steps[0].until_repaired.noticed_after", "steps[0].until_repaired.try_every"]
    confidence: assumed
    source: "2.3"
    note: Operators are assumed to react immediately. This has no effect, because their tools reach no server.
  - of: ["steps[1]", "steps[2]", "steps[3]"]
    confidence: documented
    source: "2.3"
    note: Users killed and restarted their apps. The count (one to three times) and the timing are assumed (4.2).
  - of: ["steps[4]"]
    confidence: assumed
    source: "2.3"
    note: >-
      The fear of a traffic surge on recovery is documented. The simultaneous restart of all apps and its timing are
      not.
  - of: ["steps[5]"]
    confidence: assumed
    note: All users are back and send slightly more than before, to test whether the recovery holds.
  - of: [validity.lag_p99]
    confidence: assumed
    note: With more lag than this, the results would measure the load generator.
  - of: [settle.stable_for, settle.timeout, drain_timeout]
    confidence: assumed
    note: Longer than a client keeps trying.
  - of: [profiles.ramped]
    confidence: assumed
    source: "2.3"
    note: A slow, careful recovery is documented; its duration and rate are not.
  - of: [profiles.documented]
    confidence: derived
    source: "4.0"
    note: Durations are those of the incident. The population, its rates and the budgets are assumed.
profiles:
  ramped:
    description: Admits users gradually after the repair, as in the mitigation meta-2021-ramped-return.
    set:
      system.login_limit: 30/s
      system.discovery: { ttl: 830ms, negative_ttl: 830ms, health_rule: "on", admit_over: 12s }
      expect.recovery:
        - send.worst_gap > 25s
        - send[fault:1-until_repaired].sessions_back > 11s
        - send.second_dip < 1%
        - deliver.drained < 5s
  documented:
    description: >-
      The real six hours and ten-minute TTLs, with 100 users who send 10 messages per second. Use `--backend sim`.
    set:
      incident.time_scale: 1
      status_interval: 1s
      steady_state.for: 1m
      steady_state.timeout: 10m
      system.discovery.ttl: 10m
      system.discovery.negative_ttl: 10m
      "load[0].send.users": 100
      "load[0].rate": 10/s
      "load[0].probe": 1/s
      "load[0].retry": { attempts: 2, base: 1s, cap: 60s, budget: false }
      "steps[0].until_repaired.noticed_after": 1m
      "steps[0].until_repaired.try_every": 1m
      "steps[0].until_repaired.on_site_after": 6h
      "steps[1].at": 96m
      "steps[2].at": 192m
      "steps[3].at": 288m
      "steps[4].at": 372m
      "steps[5].at": 374m
      settle.timeout: 15m
      drain_timeout: 2m
      expect.recovery:
        - send.worst_gap > 6h
        # Clients may have cached the absence of a gateway just before the repair.
        - send[fault:1-until_repaired].time_to_recover_after_heal < 12m
        - deliver.drained < 2m
      ratios.fault_to_election.waived.value: 36000 to 72000
      ratios.outage_to_ttl.kept.value: "36"
