description: PgBouncer in transaction mode, in front of the preset patroni
install: "`firedrill-install ~/servers pgbouncer` (no root; in a checkout, it is in release/)"
system:
  kind: command
  depends_on: [db]
  requires: [pgbouncer, psql, unshare]
  nodes: 1
  listens: { client: 6432 }
  env:
    # More lines for the section [pgbouncer], such as `server_login_retry = 1`.
    CONFIG: ""
    SERVERS: "host={db.hosts} user=postgres connect_timeout=2 target_session_attrs=primary"
  # PgBouncer cannot find a primary. `configure` does, and succeeds if it has written another one into the configuration.
  init:
    - sh
    - -ec
    - |
      cat > configure <<'END'
      primary=$(psql "$SERVERS" -Atc 'SELECT host(inet_server_addr())') && ! grep -qs "host=$primary " pgbouncer.ini &&
        printf '%s\n' '[databases]' "* = host=$primary user=postgres" '[pgbouncer]' 'listen_addr = *' 'listen_port = 6432' \
          'unix_socket_dir =' 'auth_type = any' 'pool_mode = transaction' "$CONFIG" > pgbouncer.ini
      END
      sh configure
  command:
    - sh
    - -c
    - |
      while sleep 1; do sh configure 2>/dev/null && kill -HUP $$; done &
      # PgBouncer refuses to run as root, so it sees itself as the user `nobody`.
      exec unshare --map-user=65534 pgbouncer pgbouncer.ini
  # The script beside PgBouncer also connects to the database, so a connection alone does not show that PgBouncer is back.
  milestones: { reconnect: [new connection to server] }
  ready: { tcp: client }
  driver: [firedrill-driver, postgres, --proxy]
systems:
  db: { preset: patroni }
load:
  - put: { keys: 4, size: 256B }
    rate: 100/s
    probe: 50/s
steady_state: { for: 3s, timeout: 60s, require: ["put.success >= 99%", "put.p99 < 250ms"] }
settle: { stable_for: 3s, timeout: 90s }
drain_timeout: 30s
