#!/usr/bin/env bash
# Runs `firedrill driver test` against servers that require TLS and a password, and with each of those wrong.
# Usage: .ci/live_drivers.sh FIREDRILL   The servers of release/firedrill-install and firedrill-driver must be on PATH.
set -euo pipefail
firedrill=$(realpath "$1")
cd "$(mktemp -d)"
trap 'kill $(jobs -p); wait; rm -rf "$PWD"' EXIT
export PASSWORD='open sesame' WRONG=other

key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1)
openssl req -x509 "${key[@]}" -subj /CN=authority -keyout ca.key -out ca.pem 2>/dev/null
openssl req -x509 "${key[@]}" -subj /CN=server -CA ca.pem -CAkey ca.key -keyout server.key -out server.pem \
  -addext subjectAltName=DNS:server.test -addext basicConstraints=CA:FALSE 2>/dev/null
free_port() { python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])'; }
declare -A ports=([mqtt]=$(free_port) [nats]=$(free_port) [postgres]=$(free_port) [rabbitmq]=$(free_port))

mosquitto_passwd -b -c passwords app "$PASSWORD"
printf '%s\n' "listener ${ports[mqtt]} 127.0.0.1" "user $(id -un)" "password_file passwords" "certfile server.pem" "keyfile server.key" >mqtt.conf
mosquitto -c mqtt.conf >mqtt.log 2>&1 &
nats-server --addr 127.0.0.1 --port "${ports[nats]}" --jetstream --store_dir . --user app --pass "$PASSWORD" \
  --tls --tlscert server.pem --tlskey server.key >nats.log 2>&1 &
unshare --map-user=65534 initdb --no-sync --auth=scram-sha-256 --username=app --pwfile=<(echo "$PASSWORD") data >/dev/null
echo 'hostssl all all 127.0.0.1/32 scram-sha-256' >data/pg_hba.conf
unshare --map-user=65534 postgres -D data -h 127.0.0.1 -p "${ports[postgres]}" -k '' \
  -c ssl=on -c ssl_cert_file=../server.pem -c ssl_key_file=../server.key >postgres.log 2>&1 &
printf '%s\n' "listeners.tcp = none" "listeners.ssl.1 = 127.0.0.1:${ports[rabbitmq]}" "default_user = app" "default_pass = $PASSWORD" \
  "ssl_options.certfile = $PWD/server.pem" "ssl_options.keyfile = $PWD/server.key" "distribution.listener.interface = 127.0.0.1" >rabbitmq.conf
# The PID namespace ends epmd together with the server. unshare itself ignores SIGTERM.
HOME=$PWD ERL_EPMD_PORT=$(free_port) ERL_EPMD_ADDRESS=127.0.0.1 RABBITMQ_DIST_PORT=$(free_port) RABBITMQ_NODENAME=rabbit@localhost \
  RABBITMQ_CONFIG_FILE=$PWD/rabbitmq.conf RABBITMQ_MNESIA_BASE=$PWD RABBITMQ_LOG_BASE=$PWD RABBITMQ_ENABLED_PLUGINS_FILE=$PWD/plugins \
  timeout --kill-after=1 300 unshare --map-current-user --pid --kill-child rabbitmq-server >rabbitmq.log 2>&1 &
for port in "${ports[@]}"; do
  timeout 60 bash -c "until : <>/dev/tcp/127.0.0.1/$port; do sleep 0.1; done" 2>/dev/null
done

# check DRIVER VARIABLE SERVER_NAME
check() {
  "$firedrill" driver test --address "127.0.0.1:${ports[$1]}" --username app --password-env "$2" \
    --tls-ca ca.pem --tls-server-name "$3" -- firedrill-driver "$1"
}
# refused TEXT ARGUMENT...: the check fails and gives this reason.
refused() {
  local output
  output=$(check "${@:2}") && { echo "passed with ${*:2}"; return 1; }
  grep -F "$1" <<<"$output" || { echo "$output"; return 1; }
}
for driver in "${!ports[@]}"; do check "$driver" PASSWORD server.test; done
refused NotAuthorized mqtt WRONG server.test
refused 'not valid for name' mqtt PASSWORD other.test
