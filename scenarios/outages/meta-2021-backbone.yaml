# yaml-language-server: $schema=../scenario.schema.json
# Sources, scaling and limits: docs/outages/2021-10-04-meta.md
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
    - { after: 0s, what: "15:40 UTC - routes to the DNS servers are withdrawn" }
    - { after: 10m, what: "15:50 - the DNS records expire from external caches" }
    - { after: 18m, what: "15:58 - other addresses are still routed, but unusable" }
    - { after: 5h 10m, what: "20:50 - routes begin to return", confidence: reported }
    - { after: 5h 40m, what: "21:20 - DNS resolves again" }
    - { after: 5h 48m, what: "21:28 - reconnected; services need more time" }
    - { after: 7h, what: "after seven hours WhatsApp is the last to recover", confidence: reported }
  links:
    - https://engineering.fb.com/2021/10/05/networking-traffic/outage-details/
    - https://blog.cloudflare.com/october-2021-facebook-outage/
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
  discovery: { ttl: 830ms, negative_ttl: 830ms, health_rule: "on" } # Ten minutes at this time scale.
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
  - { at: 8s, restart_clients: { share: 1 } }
  - { at: 16s, restart_clients: { share: 0.67 } }
  - { at: 24s, restart_clients: { share: 0.33 } }
  # The service has recovered by now, with or without a ramp, so any dip that follows is a second one.
  - { at: 50s, restart_clients: { share: 1 } }
  - { at: 66s, load: { factor: 1.3 }, heal_after: 4s }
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
  description: All servers lose each other and their clients for 30 s. Then all clients reconnect at once.
  not_carried_over:
    - the withdrawal from DNS and the expiry of cached records; client connections are reset from the start of the cut
    - operator tools that share the failed network; the repair comes at a fixed time
  settle: { timeout: 90s }
  timelines:
    - needs: [system.nodes=1, "load[0].send"]
      not_carried_over: [&alone the cut between servers; the system has only one]
      steps:
        - &clients { at: 0s, reset: { from: all, to: all, plane: client }, heal_after: 30s }
        - &restart { at: 50s, restart_clients: { share: 1 } }
    - needs: [system.nodes=1]
      not_carried_over:
        - *alone
        - &logins the logins of thousands of devices; the storm is the load's own connections, and 5 s at an assumed three times its rate
        - &dip the second dip when users restart their apps
      steps: [*clients, &storm { at: 30s, load: { factor: 3 }, heal_after: 5s }]
    - needs: ["load[0].send", system.peers]
      steps:
        - &backbone { at: 0s, partition: { all_nodes: true, plane: peer }, heal_after: 30s }
        - *clients
        # TCP's back-off keeps a connection between peers silent until about 55 s. The restart must follow the recovery.
        - { at: 70s, restart_clients: { share: 1 } }
    - { needs: [system.kind=messaging], steps: [*backbone, *clients, *restart] }
    - { needs: ["load[0].send"], not_carried_over: [the cut between servers; the system has no peers], steps: [*clients, *restart] }
    - { not_carried_over: [*logins, *dip], steps: [*backbone, *clients, *storm] }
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
