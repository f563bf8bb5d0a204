description: PostgreSQL on three nodes with Patroni's failover, a synchronous standby and etcd beside each
install: "`firedrill-install ~/servers patroni` (no root; in a checkout, it is in release/)"
system:
  kind: command
  requires: [etcd, initdb, postgres, patronictl, unshare]
  nodes: 3
  # With its API open, a node counts as running while Patroni restarts PostgreSQL.
  ports: [client, api]
  listens: { client: 5432, api: 8008 }
  peers: "{name}"
  env:
    # "false" makes replication asynchronous, which is Patroni's default.
    SYNCHRONOUS_MODE: "true"
    # Seconds that the leader's lock lasts. This is the lowest that Patroni allows; its default is 30.
    TTL: "20"
    NODES: "{peers}"
    PATRONICTL_CONFIG_FILE: "{dir}/patroni.yml"
  init:
    - sh
    - -ec
    - |
      cat > "$PATRONICTL_CONFIG_FILE" <<END
      scope: firedrill
      name: {name}
      restapi: {{ listen: "0.0.0.0:8008", connect_address: "{name}:8008" }}
      etcd3: {{ hosts: "$(echo "$NODES" | sed 's/[^,]*/&:2379/g')" }}
      watchdog: {{ mode: "off" }}
      bootstrap:
        # With SQL_ASCII and psycopg 3, Patroni cannot read PostgreSQL's settings.
        initdb: [no-locale, data-checksums, encoding: UTF8]
        dcs:
          ttl: $TTL
          loop_wait: 2
          retry_timeout: 5
          synchronous_mode: $SYNCHRONOUS_MODE
          # Otherwise a primary that has lost its standbys goes on alone.
          synchronous_mode_strict: $SYNCHRONOUS_MODE
          # Without pg_rewind, a former primary that has diverged never follows again.
          postgresql: {{ use_pg_rewind: true, parameters: {{ shared_buffers: 32MB }} }}
      postgresql:
        listen: "0.0.0.0:5432"
        connect_address: "{name}:5432"
        data_dir: "{disk}/data"
        pgpass: "{dir}/pgpass"
        authentication: {{ superuser: {{ username: postgres }}, replication: {{ username: postgres }} }}
        parameters: {{ unix_socket_directories: "" }}
        basebackup: {{ checkpoint: fast }}
        pg_hba: [host all all samenet trust, host replication all samenet trust]
      END
  command:
    - sh
    - -c
    - |
      # etcd's data is outside the node's, so that an erased node returns as the same member of etcd. On a volatile disk it
      # must share a power loss instead.
      mountpoint -q "{disk}" && data="{disk}/etcd" || data="{dir}/../etcd-{name}"
      etcd --name={name} --data-dir="$data" --log-level=warn \
        --listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls=http://{name}:2379 \
        --listen-peer-urls=http://0.0.0.0:2380 --initial-advertise-peer-urls=http://{name}:2380 \
        --initial-cluster="$(echo "$NODES" | sed 's|[^,]*|&=http://&:2380|g')" &
      # PostgreSQL refuses to run as root, so its programs see themselves as the user `nobody`.
      exec unshare --map-user=65534 patroni "$PATRONICTL_CONFIG_FILE"
  # Patroni promotes only a standby that it has recorded as synchronous, some cycles after that began to stream.
  setup: [sh, -c, 'until [ "$SYNCHRONOUS_MODE" = false ] || patronictl list | grep "Sync Standby"; do sleep 1; done']
  operations:
    switchover: [patronictl, switchover, --force, --candidate, "{target.name}"]
  # Nothing notices a dead leader until its lock has expired. A standby then takes the lock and asks PostgreSQL to promote.
  milestones:
    detection: [received promote request]
    election: [archive recovery complete]
    restart: [database system is ready to accept]
  ready: { tcp: api }
  start_timeout: 2m
  driver: [firedrill-driver, postgres]
load:
  - put: { keys: 4, size: 256B }
    rate: 100/s
    probe: 50/s
steady_state: { for: 3s, timeout: 60s, require: ["put.success >= 99%", "put.p99 < 250ms"] }
settle: { stable_for: 3s, timeout: 90s }
drain_timeout: 30s
# The leader's lock lasts 20 s. Only the synchronous standby accepts a switchover.
fault_model: { longest: 36s, exclude: [transfer_leader] }
