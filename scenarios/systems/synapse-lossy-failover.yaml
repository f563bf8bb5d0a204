version: 2
name: synapse-lossy-failover
description: PostgreSQL fails over to a standby that lacks some messages. They are lost, and their rooms refuse sends from then on.
system: { preset: synapse }
systems:
  db: { env: { SYNCHRONOUS_COMMIT: local } }
steps:
  - { at: 1s, isolate: { target: db.n1 }, heal_after: 4s }
  - { at: 4s, kill: db.n1, heal_after: 8s }
  - { at: 5500ms, system: db, exec: { on: { node: n2 }, command: [sh, promote] } }
settle: { timeout: 30s }
expect:
  exit: 7
  violates: [lost-acked, vanished, liveness]
