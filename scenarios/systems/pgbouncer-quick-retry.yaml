version: 2
name: pgbouncer-quick-retry
description: With `server_login_retry = 1`, a restart of PostgreSQL costs the clients of PgBouncer about a second.
system:
  preset: pgbouncer
  env: { CONFIG: server_login_retry = 1 }
systems:
  db: { preset: postgres }
steps:
  - { at: 1s, restart: db.leader }
expect:
  recovery: ["put.worst_gap < 5s"]
