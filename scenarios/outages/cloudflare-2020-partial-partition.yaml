# Sources, scaling and results: docs/outages/catalogue.md
version: 2
name: cloudflare-2020-partial-partition
description: &description The leader and one follower cannot reach each other for 30 s. The other nodes reach both.
incident:
  event: Cloudflare, API and dashboard
  date: "2020-11-02"
  lasted: 6 h 33 min
  mechanism: a half-dead switch gave etcd's members different views of each other, so no leader lasted
  time_scale: 786
  confidence: documented
  timeline:
    - { after: 0s, what: "14:43 UTC - a switch partly fails; etcd stops taking writes and a database is promoted" }
    - { after: 6h 37m, what: "21:20 - the incident ends; API success had fallen as low as 75 %" }
  links: [https://blog.cloudflare.com/a-byzantine-failure-in-the-real-world/]
scope:
  covered: [partial reachability, elections that a cut-off member starts]
  not_covered: &omitted
    - the databases that depended on etcd, and the rebuild of their replicas
    - the length of the switch's own failure; here it lasts as long as the incident
system: { preset: chat }
steps: &steps
  - { at: 0s, partition: { groups: [leader, any_follower] }, heal_after: 30s }
expect:
  recovery: ["send.worst_gap < 3s", "deliver.time_to_recover_after_heal < 5s"]
portable:
  description: *description
  not_carried_over: *omitted
  min_nodes: 3
  settle: { timeout: 90s }
  timelines:
    - needs: [system.driver, "load[0].send"]
      not_carried_over:
        - the single cut link, on more than three nodes; one follower connects two halves
        - the leader, if the system reports none; a random node is the one that reaches both sides
      steps: [{ at: 0s, partition: { bridge: follower_or_random }, heal_after: 30s }]
    - steps: *steps
