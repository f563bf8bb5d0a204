# See docs/tutorial-application.md.
version: 2
name: pooled-orders
description: PostgreSQL is down for 2 s, and the service behind PgBouncer takes orders again within 5 s.
seed: 1
system:
  kind: command
  depends_on: [pool]
  nodes: 1
  command: [examples/orders/service.py, "{port:client}"]
  env:
    DATABASE_URL: "postgresql://postgres@{pool.address:client}/postgres"
  ready: { tcp: client }
  client: http
systems:
  pool: { preset: pgbouncer }
  db: { preset: postgres }
load:
  - request: { method: POST, path: /orders }
    rate: 20/s
steps:
  - { at: 1s, kill: db.leader, heal_after: 2s }
expect:
  recovery: ["request.worst_gap < 5s"]
