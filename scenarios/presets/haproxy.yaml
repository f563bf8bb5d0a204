description: HAProxy with checks of Patroni's API, in front of the preset patroni
install: "`firedrill-install ~/servers haproxy` (no root; in a checkout, it is in release/)"
system:
  kind: command
  depends_on: [db]
  requires: [haproxy]
  nodes: 1
  listens: { client: 5432 }
  env:
    # The options of each server, as in the example that Patroni ships.
    SERVER_OPTIONS: inter 3s fall 3 rise 2 on-marked-down shutdown-sessions
  init:
    - sh
    - -ec
    - |
      exec > haproxy.cfg
      printf '%s\n' global 'maxconn 1000' 'log stderr format raw local0 notice' \
        defaults 'log global' 'mode tcp' 'timeout connect 4s' 'timeout check 5s' 'timeout client 30m' 'timeout server 30m' \
        'listen primary' 'bind *:5432' 'option httpchk GET /primary' 'http-check expect status 200'
      for host in $(echo {db.hosts} | tr , ' '); do echo "server $host $host:5432 check port 8008 $SERVER_OPTIONS"; done
  command: [haproxy, -db, -f, haproxy.cfg]
  # Health checks connect all the time, so a connection alone does not show that HAProxy uses the new primary.
  milestones: { reconnect: ["Server * is UP"] }
  ready: { tcp: client }
  # Until its first check, every server counts as up, and a connection to a standby would stay there.
  setup: [sleep, "4"]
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
