#!/usr/bin/env bash
# ejabberd 23.01 (Debian 12): the client port accepts TCP connections while the node is still loading its modules, before it
# logs "Start accepting TCP connections". A check of that port therefore calls the node ready too early. The more virtual hosts
# it has, the longer that lasts. firedrill's preset waits for `ejabberdctl status` before it changes the cluster:
# docs/systems/ejabberd.md.
#
# Output, with a varying time:
#   the port accepted a connection 1.4 s before the node had started
#
# Needs python3, and ejabberdctl from release/firedrill-install on PATH.
set -euo pipefail
dir=$(mktemp -d)
export HOME=$dir CONFIG_DIR=$dir LOGS_DIR=$dir SPOOL_DIR=$dir/spool ERL_DIST_PORT=25210
export ERL_OPTIONS='-setcookie finding -kernel inet_dist_use_interface {127,0,0,1}'
touch "$dir/inetrc"
cat >"$dir/ejabberd.yml" <<YAML
hosts: [$(seq -f 'h%g.test' -s ', ' 400)]
acme: { auto: false }
listen: [{ ip: 127.0.0.1, port: 25222, module: ejabberd_c2s }]
modules: { mod_offline: {} }
YAML
ejabberdctl foreground >"$dir/output" 2>&1 &
trap 'ejabberdctl started; ejabberdctl stop; wait; rm -rf "$dir"' EXIT

python3 - "$dir/output" <<'PY'
import pathlib, socket, sys, time

def wait_until(condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.01)
    return time.monotonic()

def accepts():
    with socket.socket() as connection:
        return connection.connect_ex(("127.0.0.1", 25222)) == 0

opened = wait_until(accepts)
started = wait_until(lambda: "is started in the node" in pathlib.Path(sys.argv[1]).read_text())
print(f"the port accepted a connection {started - opened:.1f} s before the node had started")
assert started - opened > 0.3, "the port now opens with the start"
PY
