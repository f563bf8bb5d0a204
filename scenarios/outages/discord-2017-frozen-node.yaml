# Sources, scaling and results: docs/outages/catalogue.md
version: 2
name: discord-2017-frozen-node
description: &description A node freezes twice. Each time, clients reconnect in a herd while it is away.
incident:
  event: Discord, sessions and presence
  date: "2017-03-20"
  lasted: 5 h 16 min
  mechanism: a presence server locked up, a herd hit the others, and a third of the sessions stalled
  time_scale: 400
  confidence: documented
  timeline:
    - { after: 0s, what: "18:38 UTC - a presence server with CPU soft lock-ups drops out" }
    - { after: 3h 14m, what: "21:52 - it happens again" }
    - { after: 5h 16m, what: "23:54 - the incident ends" }
  links: [https://discordstatus.com/incidents/dj3l6lw926kl]
scope:
  covered: [a node that stalls without closing its connections for an assumed time, a reconnect herd, the recurrence]
  not_covered: &omitted [session servers that ran out of memory, the switch that turned sending off]
system: { preset: chat }
steps: &steps
  - { at: 0s, every: 29s, times: 2, freeze: leader, heal_after: 18s }
  - &herd { at: 5s, every: 29s, times: 2, restart_clients: { share: 0.33 } }
expect:
  recovery: ["deliver.time_to_full_recovery < 5s"]
portable:
  description: *description
  not_carried_over: *omitted
  settle: { timeout: 90s }
  timelines:
    - { needs: [system.kind=messaging], steps: *steps }
    - needs: ["load[0].send"]
      steps:
        - &freeze { at: 0s, every: 29s, times: 2, freeze: leader_or_random, heal_after: 18s }
        - *herd
    - { needs: [system.nodes=1], not_carried_over: [the herd; no other node could take it], steps: [*freeze] }
    - not_carried_over: [sessions; the load's own connections are reset]
      steps:
        - *freeze
        - { at: 5s, every: 29s, times: 2, reset: { from: all, to: all, plane: client }, heal_after: 500ms }
