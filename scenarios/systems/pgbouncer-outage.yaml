# yaml-language-server: $schema=../scenario.schema.json
# See docs/experiments.md.
version: 2
name: pgbouncer-outage
description: PostgreSQL is down for a while. PgBouncer tries to log in only every 15 s, which rounds the outage up.
system: { preset: pgbouncer }
systems:
  db: { preset: postgres }
load:
  - { put: { keys: 2, size: 256B }, rate: 20/s }
status_interval: 500ms
steps:
  - { at: 1s, kill: db.leader, heal_after: 2s }
expect:
  # `server_login_retry`, and 2 s for a login.
  recovery: ["put.time_to_recover_after_heal < 17s"]
