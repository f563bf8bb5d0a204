#!/usr/bin/env bash
# ejabberd 23.01 (Debian 12), with Mnesia: a new node accepts clients before it joins a cluster, and caches "no such user" for each
# user who tries to log in. `join_cluster` copies the accounts and restarts the application, but keeps that cache. The node then
# goes on refusing the correct password of those users, until `clear_cache`. firedrill's preset therefore clears the cache after a
# join: docs/systems/ejabberd.md.
#
# Output:
#   before the join: early is refused
#   after the join: early is refused, and late logs in
#   after clear_cache: early logs in
#
# Needs python3, and ejabberdctl from release/firedrill-install on PATH.
set -euo pipefail
dir=$(mktemp -d)

# ctl N COMMAND...: runs ejabberdctl for the node at 127.0.0.N.
ctl() { HOME=$dir/$1 CONFIG_DIR=$dir/$1 LOGS_DIR=$dir/$1 SPOOL_DIR=$dir/$1/spool ejabberdctl --no-timeout "${@:2}"; }

trap 'ctl 2 stop; ctl 1 stop; wait; rm -rf "$dir"' EXIT
for n in 1 2; do
  mkdir "$dir/$n"
  touch "$dir/$n/inetrc"
  cat >"$dir/$n/ejabberdctl.cfg" <<END
ERLANG_NODE=ejabberd@127.0.0.$n
ERL_DIST_PORT=25210
ERL_OPTIONS='-setcookie finding -kernel inet_dist_use_interface {127,0,0,$n}'
END
  cat >"$dir/$n/ejabberd.yml" <<END
hosts: [localhost]
acme: { auto: false }
listen: [{ ip: 127.0.0.$n, port: 25222, module: ejabberd_c2s }]
END
  ctl $n foreground >"$dir/$n/output" 2>&1 &
  ctl $n started
done
for user in early late; do ctl 1 register $user localhost secret >/dev/null; done

# log_in USER: says whether the second node accepts the user's correct password.
log_in() {
  python3 - "$1" <<'PY'
import base64, socket, sys

user, text = sys.argv[1], b""
connection = socket.create_connection(("127.0.0.2", 25222), timeout=30)
plain = base64.b64encode(f"\0{user}\0secret".encode()).decode()
for request, answers in [
    ("<stream:stream to='localhost' version='1.0' xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'>", [b"</stream:features>"]),
    (f"<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>{plain}</auth>", [b"<success", b"<not-authorized"]),
]:
    connection.sendall(request.encode())
    while not any(answer in text for answer in answers):
        text += connection.recv(65536) or sys.exit(f"closed after {text}")
print(user, "logs in" if b"<success" in text else "is refused")
PY
}

{
  echo "before the join: $(log_in early)"
  ctl 2 join_cluster ejabberd@127.0.0.1
  echo "after the join: $(log_in early), and $(log_in late)"
  ctl 2 clear_cache
  echo "after clear_cache: $(log_in early)"
} | tee "$dir/seen"
sed -n '/^# Output/,/^#$/s/^#   //p' "$0" | diff - "$dir/seen"
