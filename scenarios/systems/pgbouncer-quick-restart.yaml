version: 2
name: pgbouncer-quick-restart
description: PostgreSQL restarts within a second. PgBouncer then waits 15 s before it logs in again.
system: { preset: pgbouncer }
systems:
  db: { preset: postgres }
steps:
  - { at: 1s, restart: db.leader }
expect:
  recovery: ["put.worst_gap < 5s"]
  exit: 6
