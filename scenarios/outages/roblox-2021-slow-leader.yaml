# Sources, scaling and results: docs/outages/catalogue.md
version: 2
name: roblox-2021-slow-leader
description: &description For 30 s the leader stays alive, but is slow to commit.
incident:
  event: Roblox, all users
  date: "2021-10-28"
  lasted: 73 hours
  mechanism: contention and a slow log store made Consul's leaders slow, but not dead
  time_scale: 8760
  confidence: documented
  timeline:
    - { after: 0s, what: "Consul slows down; neither new hardware nor a reset to a snapshot will help" }
    - { after: 73h, what: "service is back, after users were admitted gradually" }
  links: [https://blog.roblox.com/2022/01/roblox-return-to-service-10-28-10-31-2021/]
scope:
  covered: [a leader that is too slow to serve well and too alive to be replaced]
  not_covered: &omitted
    - the causes inside Consul and BoltDB; an assumed delay of its disk, or else of its replication, stands in for them
    - monitoring that depended on Consul, and the gradual return of users
system: { preset: chat }
steps: &steps
  # Too short to start an election.
  - { at: 0s, delay: { from: leader, to: all, delay: 200ms }, heal_after: 30s }
expect:
  recovery: ["deliver.time_to_full_recovery < 5s"]
portable:
  description: *description
  not_carried_over: *omitted
  min_nodes: 2
  settle: { timeout: 90s }
  timelines:
    - needs: [system.driver, "load[0].send"]
      not_carried_over: ["the leader, if the system reports none; a random node is slow"]
      steps: [{ at: 0s, delay: { from: leader_or_random, to: all, delay: 200ms }, heal_after: 30s }]
    - needs: ["load[0].put"]
      system: { disk: volatile }
      steps: [{ at: 0s, disk_delay: { target: leader, delay: 200ms, calls: [write, fsync] }, heal_after: 30s }]
    - steps: *steps
