version: 2
name: pgbouncer-moved-name
description: PostgreSQL fails over, and the name `db` moves to the new primary, as in a managed database. PgBouncer follows the name.
system:
  preset: pgbouncer
  init:
    - sh
    - -c
    - >-
      printf '%s\n' '[databases]' '* = host=db user=postgres' '[pgbouncer]' 'listen_addr = *' 'listen_port = 6432'
      'unix_socket_dir =' 'auth_type = any' 'pool_mode = transaction' 'dns_max_ttl = 1' 'server_login_retry = 1' > pgbouncer.ini
systems:
  db: { preset: postgres }
steps:
  - { at: 1s, kill: db.n1, heal_after: 12s }
  - { at: 2s, system: db, exec: { on: { node: n2 }, command: [sh, promote] } }
  - { at: 5s, move_name: db.leader }
expect:
  recovery: ["put.worst_gap < 11s"]
