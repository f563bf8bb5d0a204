description: PostgreSQL with a primary and two standbys, of which one must confirm each commit
install: "`micromamba install -c conda-forge postgresql`, or `firedrill-install ~/servers postgres` (no root; in a checkout, it is in release/)"
system:
  kind: command
  requires: [initdb, pg_basebackup, unshare]
  nodes: 3
  listens: { client: 5432 }
  peers: "{name}"
  env:
    # `local` makes replication asynchronous.
    SYNCHRONOUS_COMMIT: "on"
    PGDATA: "{disk}/data"
    PGUSER: postgres
    PGCONNECT_TIMEOUT: "2"
    NODES: "{peers}"
    # A file that names the primary. It stands in for the configuration store of a failover manager.
    PRIMARY: "{dir}/../primary"
  # Writes the script for a failover: `exec: { on: NODE, command: [sh, promote] }`.
  init:
    - sh
    - -ec
    - |
      [ -e "$PRIMARY" ] || echo "$NODES" | cut -d, -f1 > "$PRIMARY"
      cat > promote <<'END'
      best=$(firedrill-driver postgres promote $(echo "$NODES" | tr , '\n' | grep -vxFf "$PRIMARY")) && echo "$best" | tee "$PRIMARY"
      END
  command:
    - sh
    - -c
    - |
      set -e
      # PostgreSQL refuses to run as root, so its programs see themselves as the user `nobody`.
      as="unshare --map-user=65534"
      new=$PGDATA.new
      rm -rf "$new" "$PGDATA/postmaster.pid"
      if [ "$(cat "$PRIMARY")" = {name} ]; then
        [ -d "$PGDATA" ] || {{ $as initdb --auth=trust --username=postgres --no-locale "$new"
          printf 'host %s all samenet trust\n' all replication >> "$new/pg_hba.conf"; sync "$new/pg_hba.conf"; }}
      elif [ ! -e "$PGDATA/standby.signal" ]; then
        # A new standby, or a former primary whose WAL may have diverged.
        rm -rf "$PGDATA"
        until $as pg_basebackup -h "$(cat "$PRIMARY")" -D "$new" --checkpoint=fast --write-recovery-conf; do sleep 0.5; done
      fi
      [ ! -d "$new" ] || {{ mv "$new" "$PGDATA"; sync "{disk}"; }}
      echo "primary_conninfo = 'host=$(cat "$PRIMARY")'" >> "$PGDATA/postgresql.auto.conf"
      exec unshare --map-user=65534 postgres -h '*' -k '' -c shared_buffers=32MB -c wal_keep_size=256MB \
        -c cluster_name={name} -c wal_retrieve_retry_interval=200ms \
        -c synchronous_standby_names='ANY 1 (*)' -c synchronous_commit="$SYNCHRONOUS_COMMIT"
  milestones:
    detection: [received promote request]
    election: [archive recovery complete]
    restart: [database system is ready to accept]
  ready: { tcp: client }
  # SIGTERM would wait for open sessions.
  stop_signal: SIGINT
  driver: [firedrill-driver, postgres]
load:
  - put: { keys: 4, size: 256B }
    rate: 100/s
    probe: 50/s
steady_state: { for: 3s, timeout: 60s, require: ["put.success >= 99%", "put.p99 < 250ms"] }
settle: { stable_for: 3s, timeout: 60s }
drain_timeout: 30s
