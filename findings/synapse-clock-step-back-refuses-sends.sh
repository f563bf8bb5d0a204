#!/usr/bin/env bash
# Synapse 1.163.2: when its wall clock is set back, a user who has just sent one message gets 429 for about the length of that step.
# The rate limit here is 1,000 messages a second. A user who was idle for longer than the step is served. See docs/systems/synapse.md.
#
# Output, with waits that vary by a second:
#   clock unchanged: 200
#   clock set back by 20 s: 429 M_LIMIT_EXCEEDED, retry after 19 s
#   another user: 200
#   10 s later: 429 M_LIMIT_EXCEEDED, retry after 8 s
#   20 s later: 200
#
# Needs Debian 12's apt and python3 with venv.
set -euo pipefail
dir=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf "$dir"' EXIT
cd "$dir"
apt-get download -qq libfaketime=0.9.10-2.1 2>/dev/null
dpkg-deb --extract libfaketime_*.deb unpacked
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check matrix-synapse==1.163.2
cat >homeserver.yaml <<END
server_name: finding.test
report_stats: false
signing_key_path: signing.key
macaroon_secret_key: finding
listeners: [{ port: 28008, type: http, bind_addresses: [127.0.0.1], resources: [{ names: [client] }] }]
database: { name: sqlite3, args: { database: data.db } }
trusted_key_servers: []
enable_registration: true
enable_registration_without_verification: true
rc_message: { per_second: 1000, burst_count: 1000 }
END
venv/bin/synapse_homeserver --config-path homeserver.yaml --generate-keys >log 2>&1
echo +0 >offset
LD_PRELOAD=$(find "$dir/unpacked" -name libfaketimeMT.so.1) FAKETIME_TIMESTAMP_FILE=$dir/offset FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1 \
  FAKETIME_FORCE_MONOTONIC_FIX=0 venv/bin/synapse_homeserver --config-path homeserver.yaml >log 2>&1 &
timeout 120 bash -c 'until (: <>/dev/tcp/127.0.0.1/28008) 2>/dev/null; do sleep 1; done'

venv/bin/python - <<'PY'
import http.client, json, pathlib, time


def post(path, body, token=None):
    connection = http.client.HTTPConnection("127.0.0.1", 28008, timeout=30)
    connection.request("POST", f"/_matrix/client/v3/{path}", json.dumps(body), {"Authorization": f"Bearer {token}"} if token else {})
    response = connection.getresponse()
    return response.status, json.load(response)


def send(label, token, expected):
    status, answer = post(f"rooms/{room}/send/m.room.message", {"msgtype": "m.text", "body": "hello"}, token)
    detail = f" {answer['errcode']}, retry after {answer['retry_after_ms'] / 1000:.0f} s" if status == 429 else ""
    print(f"{label}: {status}{detail}")
    assert status == expected


first, second = (post("register", {"username": it, "password": "finding", "auth": {"type": "m.login.dummy"}})[1]["access_token"] for it in "ab")
room = post("createRoom", {"preset": "public_chat"}, first)[1]["room_id"]
post(f"join/{room}", {}, second)
# Joining counts as a message, so it must lie further back than the step.
time.sleep(22)
send("clock unchanged", first, 200)
pathlib.Path("next").write_text("-20\n")
pathlib.Path("next").replace("offset")
send("clock set back by 20 s", first, 429)
send("another user", second, 200)
time.sleep(10)
send("10 s later", first, 429)
time.sleep(10)
send("20 s later", first, 200)
PY
