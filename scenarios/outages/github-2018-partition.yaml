# Sources, scaling and results: docs/outages/catalogue.md
version: 2
name: github-2018-partition
description: &description The leader loses its peers for 43 s. Clients still reach both sides, and write to both.
incident:
  event: GitHub, databases
  date: "2018-10-21"
  lasted: 24 h 11 min
  mechanism: a short partition led to a promotion on the other coast, and each side held writes that the other lacked
  time_scale: 1
  confidence: documented
  timeline:
    - { after: 0s, what: "22:52 UTC - a link is lost, and Orchestrator promotes the West Coast" }
    - { after: 43s, what: "the link returns; the West Coast goes on to take writes for about 40 minutes" }
    - { after: 24h 11m, what: "23:03 - the incident ends, after a restore from backups" }
  links: [https://github.blog/2018-10-30-oct21-post-incident-analysis/]
scope:
  covered: [the partition at its real length, the promotion, the return of the old leader]
  not_covered: &omitted [the latency between the coasts, the restore of terabytes that took most of the day]
system: { preset: chat }
steps: &steps
  - { at: 0s, isolate: { target: leader, plane: peer }, heal_after: 43s }
expect:
  recovery: ["send.worst_gap < 3s", "deliver.time_to_recover_after_heal < 5s"]
portable:
  description: *description
  not_carried_over: *omitted
  min_nodes: 2
  settle: { timeout: 90s }
  timelines:
    - needs: [system.driver, "load[0].send"]
      not_carried_over: ["the promotion, if the system reports no leader; a random node is cut off"]
      steps: [{ at: 0s, isolate: { target: leader_or_random, plane: peer }, heal_after: 43s }]
    - steps: *steps
