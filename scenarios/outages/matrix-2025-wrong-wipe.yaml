# Sources, scaling and results: docs/outages/catalogue.md
version: 2
name: matrix-2025-wrong-wipe
description: &description After a failover, while the old leader is still down, an operator tries to erase the new leader instead.
incident:
  event: Matrix.org, homeserver
  date: "2025-09-02"
  lasted: about 24 hours
  mechanism: after a failover, the live primary's data was deleted instead of the replica's
  time_scale: 3600
  confidence: documented
  timeline:
    - { after: 0s, what: "12:57 UTC - a planned failover begins, after a drive dropped out of the primary's array" }
    - { after: 4h 48m, what: "17:45 - the outage begins: the wrong data directory is gone" }
    - { after: 29h 3m, what: "18:00 the next day - 51 TB are restored and replayed; no data was lost" }
  links: [https://matrix.org/blog/2025/10/post-mortem/]
scope:
  covered: [the failover, the erasure of the wrong node while redundancy is reduced]
  not_covered: &omitted [the broken archiving of the log, the restore from backups; a system must recover from its other replicas]
system: { preset: chat }
steps: &steps
  - &failover { at: 0s, stop: leader, heal_after: 29s }
  # The chat service's tool refuses a wipe that would cost a majority.
  - { at: 5s, wipe: { on: leader, refused: true } }
expect:
  recovery: ["deliver.time_to_full_recovery < 5s"]
portable:
  description: *description
  not_carried_over: *omitted
  min_nodes: 2
  settle: { timeout: 90s }
  timelines:
    - { needs: [system.kind=messaging], not_carried_over: [the erasure; the service's tool refuses it], steps: *steps }
    - needs: [system.operations.remove_member, "load[0].put"]
      steps: &erase
        - *failover
        - { when: { event: leader_elected, timeout: 40s, delay: 5s }, replace_node: { on: leader, timeout: 3m } }
    - { needs: ["load[0].put"], system: { operations: { remove_member: [] } }, steps: *erase }
