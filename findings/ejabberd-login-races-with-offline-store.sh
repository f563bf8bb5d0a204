#!/usr/bin/env bash
# ejabberd 23.01 (Debian 12), with Mnesia: a message that is routed while its recipient logs in can be lost, or stay in the offline
# store until the next login although the recipient is online. firedrill therefore logs a session in again before it counts a
# message as lost, and its ejabberd scenarios have a budget for loss: docs/systems/ejabberd.md.
#
# Output, with varying numbers:
#   late: 10 of 200 arrived only at the next login
#   lost: 1 of 200 never arrived, with no bounce and an empty offline store
#
# Needs python3, and ejabberdctl from release/firedrill-install on PATH.
set -euo pipefail
dir=$(mktemp -d)
export HOME=$dir CONFIG_DIR=$dir LOGS_DIR=$dir SPOOL_DIR=$dir/spool ERL_DIST_PORT=25210
export ERL_OPTIONS='-setcookie finding -kernel inet_dist_use_interface {127,0,0,1}'
touch "$dir/inetrc"
cat >"$dir/ejabberd.yml" <<'YAML'
hosts: [localhost]
acme: { auto: false }
listen: [{ ip: 127.0.0.1, port: 25222, module: ejabberd_c2s }]
shaper_rules: { max_user_offline_messages: infinity }
modules: { mod_admin_extra: {}, mod_offline: {} }
YAML
ejabberdctl foreground >"$dir/output" 2>&1 &
trap 'ejabberdctl stop; wait; rm -rf "$dir"' EXIT
ejabberdctl started
for user in a b; do ejabberdctl register $user localhost secret >/dev/null; done

python3 - <<'PY'
import base64, socket, subprocess, sys, time

def read(connection, until=None, silence=2):
    """Reads up to `until`, or else for `silence` seconds after the last data."""
    connection.settimeout(30 if until else silence)
    text = ""
    try:
        while not (until and until in text) and (data := connection.recv(65536)):
            text += data.decode()
    except TimeoutError:
        assert not until, text
    return text

def bind(user):
    connection = socket.create_connection(("127.0.0.1", 25222))
    header = "<stream:stream to='localhost' version='1.0' xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'>"
    plain = base64.b64encode(f"\0{user}\0secret".encode()).decode()
    for request, answer in [
        (header, "</stream:features>"),
        (f"<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>{plain}</auth>", "<success"),
        (header, "</stream:features>"),
        ("<iq type='set' id='1'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>", "</iq>"),
    ]:
        connection.sendall(request.encode())
        read(connection, answer)
    return connection

def receive(connection):
    connection.sendall(b"<presence/>")
    return read(connection).count("<body>")

def log_out(connection):
    connection.sendall(b"</stream:stream>")
    read(connection, "</stream:stream>")

senders = [bind("a") for _ in range(10)]
seen = {}
for attempt in range(30):
    recipient = bind("b")
    for sender in senders:
        sender.sendall(b"<message type='chat' to='b@localhost'><body>hello</body></message>" * 20)
    time.sleep(0.005)
    got = receive(recipient)
    log_out(recipient)
    recipient = bind("b")
    late = receive(recipient)
    log_out(recipient)
    if late:
        seen["late"] = f"{late} of 200 arrived only at the next login"
    if got + late < 200 and not any("<message" in read(sender, silence=0.1) for sender in senders):
        stored = int(subprocess.check_output(["ejabberdctl", "get_offline_count", "b", "localhost"]))
        if stored == 0:
            seen["lost"] = f"{200 - got - late} of 200 never arrived, with no bounce and an empty offline store"
    if len(seen) == 2:
        break
print(*sorted(f"{kind}: {text}" for kind, text in seen.items()), sep="\n")
sys.exit(len(seen) != 2)
PY
