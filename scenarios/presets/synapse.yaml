description: Matrix Synapse on the preset postgres, with users who send to rooms and follow them by /sync
install: "`firedrill-install ~/servers synapse` (no root; in a checkout, it is in release/)"
system:
  kind: command
  depends_on: [db]
  requires: [psql]
  nodes: 1
  listens: { client: 8008 }
  env:
    # More top-level lines for homeserver.yaml.
    CONFIG: ""
  milestones:
    # Synapse still handles the requests of clients that have given up.
    backlog: ["Not sending response to request"]
  init:
    - sh
    - -ec
    - |
      primary="host={db.hosts} user=postgres target_session_attrs=primary"
      # Synapse refuses any other locale or encoding.
      psql "$primary" -Atc 'SELECT datname FROM pg_database' | grep -qx synapse ||
        psql "$primary" -c "CREATE DATABASE synapse TEMPLATE template0 ENCODING UTF8 LOCALE 'C'"
      free='{{ per_second: 10000, burst_count: 10000 }}'
      cat > homeserver.yaml <<END
      server_name: firedrill.test
      report_stats: false
      signing_key_path: "{dir}/signing.key"
      media_store_path: "{dir}/media"
      macaroon_secret_key: firedrill
      listeners: [{{ port: 8008, type: http, bind_addresses: [0.0.0.0], resources: [{{ names: [client] }}] }}]
      database:
        name: psycopg2
        args: {{ host: "{db.hosts}", target_session_attrs: primary, connect_timeout: 2, user: postgres, dbname: synapse }}
      trusted_key_servers: []
      enable_registration: true
      enable_registration_without_verification: true
      bcrypt_rounds: 4
      presence: {{ enabled: false }}
      rc_message: $free
      rc_registration: $free
      rc_room_creation: $free
      rc_joins_per_room: $free
      rc_joins: {{ local: $free }}
      rc_login: {{ address: $free, account: $free }}
      $CONFIG
      END
      synapse_homeserver --config-path homeserver.yaml --generate-keys
  command: [synapse_homeserver, --config-path, homeserver.yaml]
  # This stays 200 without a database, so only the load shows an outage.
  ready: { http: /health }
  driver: [firedrill-driver-matrix]
  guarantee: [exactly_once, sender_ordered]
systems:
  db: { preset: postgres }
# A send costs Synapse about 30 ms of one core.
load:
  - send: { users: 4, size: 64B }
    rate: 6/s
    timeout: 5s
steady_state: { for: 8s, timeout: 90s, require: ["send.success >= 99%", "deliver.success >= 99%"] }
settle: { stable_for: 4s, timeout: 60s }
drain_timeout: 20s
