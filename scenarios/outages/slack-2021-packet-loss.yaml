# Sources, scaling and results: docs/outages/catalogue.md
version: 2
name: slack-2021-packet-loss
description: &description The load triples while the network between the servers drops more and more packets.
incident:
  event: Slack, first Monday of the year
  date: "2021-01-04"
  lasted: 3 h 40 min
  mechanism: users returned with cold caches, and a saturated transit gateway dropped packets between servers
  time_scale: 440
  confidence: documented
  timeline:
    - { after: 0s, what: "15:00 UTC - the outage begins; three minutes earlier, success was 99 % instead of over 99.999 %" }
    - { after: 3h 40m, what: "18:40 - the outage ends" }
  links: [https://slack.engineering/slacks-outage-on-january-4th-2021/]
scope:
  covered: [packet loss that rises with the load; both amounts are assumed]
  not_covered: &omitted
    - the autoscaler and the health checker, which removed working servers
    - the request for 1,200 servers that broke provisioning, and the loss of the dashboards
system: { preset: chat }
steps: &steps
  - { at: 0s, load: { factor: 3, ramp: 15s }, heal_after: 30s }
  - { at: 0s, loss: { from: all, to: all, percent: 5 }, heal_after: 10s }
  - { at: 10s, loss: { from: all, to: all, percent: 25 }, heal_after: 20s }
expect:
  recovery: ["deliver.time_to_full_recovery < 15s"]
portable:
  description: *description
  not_carried_over: *omitted
  min_nodes: 2
  settle: { timeout: 90s }
  timelines:
    - steps: *steps
