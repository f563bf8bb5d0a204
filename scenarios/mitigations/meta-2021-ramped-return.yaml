# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: meta-2021-ramped-return
description: >-
  The outage and load of meta-2021-backbone, with users admitted gradually. Recovery takes longer, but there is no
  second dip when they all restart their apps.
scope:
  covered:
    - after the repair, gateways admit users over 12 s, each at its own time, and admitted users stay admitted
    - waiting users are told when to retry, at no cost to the store
    - logins are limited to the store's spare capacity, so sends continue when all users log in again
  not_covered:
    - a ramp that adapts to the service's capacity instead of having a fixed duration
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
  # This limit spreads out every login burst. `admit_over` applies only to the recovery, and has ended by the time all
  # users log in again.
  login_limit: 30/s
  gateways: 1
  discovery: { ttl: 830ms, negative_ttl: 830ms, health_rule: "on", admit_over: 12s }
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
    - send.worst_gap > 25s
    # The last users are admitted at the end of the ramp.
    - send[fault:1-until_repaired].sessions_back > 11s
    # All users have been back for seconds when they log in again. Without the low limit, the dip exceeds 10 %.
    - send.second_dip < 1%
    - deliver.drained < 5s
  checks: all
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
    note: >-
      A slow, careful recovery is documented; its rate is not. The single shard's leader gets a third of the limit,
      which is a quarter of its work.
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
  - of: [system.discovery.admit_over]
    confidence: assumed
    source: "2.3"
    note: >-
      A slow, careful recovery is documented; its duration is not. All users are admitted before they restart their
      apps.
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
  - of: [settle.stable_for, settle.timeout, drain_timeout]
    confidence: assumed
    note: Longer than a client keeps trying.
