# yaml-language-server: $schema=../scenario.schema.json
# Sources, scaling and limits: docs/outages/2021-10-04-telegram.md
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
    - { after: 0s, what: "15:40 UTC - DNS for Facebook, Instagram and WhatsApp is withdrawn" }
    - { after: 10m, what: "15:50 - the DNS records expire from external caches" }
    - { after: 5h 40m, what: "21:20 - DNS resolves again" }
    - { after: 6h, what: "after more than six hours users can return; 70 million have joined" }
  links:
    - https://t.me/durov/170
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
    rate: 1.5/s # A tenth of the surge.
    retry: { attempts: 8, base: 100ms, cap: 1s, budget: false }
    timeout: 2s
    system: t
  - send: { users: 200, devices: 1, size: 256B }
    rate: 40/s
    retry: { attempts: 8, base: 50ms, cap: 1s, budget: false }
    timeout: 2s
    probe: 10/s
    system: t
  - { encrypted: { users: 4, devices: 2 }, rate: 6/s, retry: { attempts: 8, base: 100ms, cap: 1s, budget: false }, system: t }
  - { file: { users: 2, size: 300KiB, count: 20 }, rate: 6/s, retry: { attempts: 8, base: 100ms, cap: 1s, budget: false }, system: t }
steady_state:
  for: 8s
  timeout: 20s
  require:
    - encrypted[system:t].p99 < 1s
    - file[system:t].p99 < 1s
    - send.success >= 99%
    - send.p99 < 1s
    - deliver.success >= 99%
    - deliver.p99 < 1s
    - sign_up[system:t].success >= 99%
    - sign_up[system:t].p99 < 1s
steps:
  - { at: 0s, partition: { all_nodes: true }, heal_after: 30s, system: w }
  - at: 8s
    delay: { from: { gateway: gw-americas-1 }, to: { gateway: gw-americas-1 }, plane: client, delay: 100ms, jitter: 100ms }
    heal_after: 20s
    system: t
  - { at: 16s, kill: { leader_of: { shard: 0 } }, heal_after: 5s, system: t }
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
