version: 2
name: orders
description: The primary of the database is killed, and the service takes orders again after the failover.
system:
  kind: command
  depends_on: [db]
  nodes: 1
  command: [examples/orders/service.py, "{port:client}"]
  env:
    DATABASE_URL: "postgresql://postgres@{db.addresses:client}/postgres?target_session_attrs=primary&connect_timeout=2"
  ready: { tcp: client }
  client: http
systems:
  db: { preset: patroni }
load:
  - request: { method: POST, path: /orders }
    rate: 20/s
steps:
  - { at: 1s, kill: db.leader, heal_after: 35s }
settle: { timeout: 90s }
expect:
  recovery: ["request.worst_gap < 34s"]
