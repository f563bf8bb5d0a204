#!/usr/bin/env bash
# Patroni 4.1.5 with psycopg 3.3.11 and PostgreSQL 18.6, in synchronous mode: if the cluster's encoding is SQL_ASCII, which
# `initdb --no-locale` chooses, psycopg returns text as bytes. Patroni bootstraps the cluster, the standby streams and /health says 200,
# but each cycle then raises an exception. No standby is ever recorded as synchronous, so none may be promoted.
# firedrill's preset therefore sets the encoding: docs/systems/patroni.md.
#
# Output:
#   UTF8: health 200, standby streaming, recorded as synchronous: yes, unexpected exceptions: no
#   SQL_ASCII: health 200, standby streaming, recorded as synchronous: no, unexpected exceptions: yes
#
# Needs micromamba, curl and python3-venv.
set -euo pipefail
cd "$(mktemp -d)"
trap 'kill $(jobs -p); wait; rm -rf "$PWD"' EXIT
micromamba create --quiet --yes --prefix "$PWD/conda" --override-channels --channel conda-forge postgresql=18.6 etcd=3.4.16
python3 -m venv python
python/bin/pip install --quiet --disable-pip-version-check 'patroni[etcd3]==4.1.5' 'psycopg[binary]==3.3.11'
PATH=$PWD/python/bin:$PWD/conda/bin:$PATH
etcd --listen-client-urls http://127.0.0.1:22379 --advertise-client-urls http://127.0.0.1:22379 \
  --listen-peer-urls http://127.0.0.1:22380 >etcd.log 2>&1 &

# start ENCODING NUMBER
start() {
  cat >"$2.yml" <<YAML
scope: $1
name: n$2
restapi: { listen: "127.0.0.1:2800$2", connect_address: "127.0.0.1:2800$2" }
etcd3: { host: "127.0.0.1:22379" }
bootstrap:
  initdb: [no-locale, encoding: $1]
  dcs: { loop_wait: 2, synchronous_mode: true }
postgresql:
  listen: 127.0.0.1:2543$2
  connect_address: 127.0.0.1:2543$2
  data_dir: $PWD/data$2
  pgpass: $PWD/pgpass$2
  authentication: { superuser: { username: postgres }, replication: { username: postgres } }
  parameters: { unix_socket_directories: "" }
  basebackup: { checkpoint: fast }
YAML
  # PostgreSQL refuses to run as root.
  unshare --map-user=65534 patroni "$2.yml" >"$2.log" 2>&1 &
}
ask() { psql -h 127.0.0.1 -p "2543$1" -U postgres -XAtc "$2" 2>/dev/null; }
eventually() { for _ in {1..120}; do ! "$@" >/dev/null || return 0; sleep 1; done; return 1; }
is_streaming() { [ "$(ask "$1" 'SELECT state FROM pg_stat_replication WHERE replay_lsn IS NOT NULL')" = streaming ]; }
has() { if grep -q "$@"; then echo yes; else echo no; fi; }

# observe ENCODING PRIMARY STANDBY
observe() {
  start "$1" "$2"
  eventually ask "$2" SELECT
  start "$1" "$3"
  eventually is_streaming "$2"
  sleep 15
  is_streaming "$2"
  echo "$1: health $(curl -s --noproxy '*' -o /dev/null -w '%{http_code}' "127.0.0.1:2800$2/health"), standby streaming," \
    "recorded as synchronous: $(has 'Sync Standby' <(patronictl -c "$2.yml" list))," \
    "unexpected exceptions: $(has 'Unexpected exception' "$2.log")"
}
observe UTF8 1 2 >seen
observe SQL_ASCII 3 4 >>seen
cat seen
diff seen - <<'TEXT'
UTF8: health 200, standby streaming, recorded as synchronous: yes, unexpected exceptions: no
SQL_ASCII: health 200, standby streaming, recorded as synchronous: no, unexpected exceptions: yes
TEXT
