#!/usr/bin/env bash
# RabbitMQ 4.2.5, MQTT 5 at QoS 1: when a client resumes its session at another node while its old connection is still open, it can get
# new messages of a publisher before older ones that were in flight to the old connection. MQTT 5.0, section 4.6, requires the order
# of the publisher. Here the old connection's node is paused for a moment. See docs/systems/mqtt.md.
#
# Output, with varying numbers:
#   attempt 4: first arrivals: 1 2 3 4 5 6 7 8 9 10 21 22 23 24 25 26 27 28 29 30 11 12 13 14 15 16 17 18 19 20 31 32 33 34 35 36 37 38 39 40
#
# Needs micromamba and python3 with venv.
set -euo pipefail
dir=$(mktemp -d)
stop() { cat "$dir"/*.pid | xargs -r kill -KILL; jobs -p | xargs -r kill; wait; }
trap 'stop 2>/dev/null || true; rm -rf "$dir"' EXIT
micromamba create --quiet --yes --prefix "$dir/rabbitmq" --channel conda-forge rabbitmq-server=4.2.5 >/dev/null
python3 -m venv "$dir/venv"
"$dir/venv/bin/pip" install --quiet --disable-pip-version-check paho-mqtt==2.2.0
export PATH=$dir/rabbitmq/lib/rabbitmq/sbin:$dir/rabbitmq/bin:$PATH HOME=$dir ERL_EPMD_PORT=24369 ERL_EPMD_ADDRESS=127.0.0.1
epmd &
for node in 1 2; do
  cat >"$dir/$node.conf" <<END
listeners.tcp = none
mqtt.listeners.tcp.default = 127.0.0.1:2188$node
distribution.listener.interface = 127.0.0.1
cluster_formation.peer_discovery_backend = classic_config
cluster_formation.classic_config.nodes.1 = n1@localhost
cluster_formation.classic_config.nodes.2 = n2@localhost
END
  RABBITMQ_NODENAME=n$node@localhost RABBITMQ_DIST_PORT=2567$node RABBITMQ_CONFIG_FILE=$dir/$node.conf RABBITMQ_PID_FILE=$dir/$node.pid \
    RABBITMQ_MNESIA_BASE=$dir/$node RABBITMQ_LOG_BASE=$dir/$node RABBITMQ_ENABLED_PLUGINS_FILE=$dir/$node.plugins \
    RABBITMQ_ENABLED_PLUGINS=rabbitmq_mqtt RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS='-setcookie finding' rabbitmq-server >"$dir/$node.log" 2>&1 &
done
timeout 300 bash -c "until (: <>/dev/tcp/127.0.0.1/21881 <>/dev/tcp/127.0.0.1/21882) 2>/dev/null; do sleep 1; done"

"$dir/venv/bin/python" - "$(cat "$dir/2.pid")" <<'PY'
import os, signal, sys, time
import paho.mqtt.client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

second_node = int(sys.argv[1])


def connect(name, node, arrivals=None):
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, name, protocol=paho.MQTTv5, reconnect_on_failure=False)
    client.on_message = lambda _client, _data, message: arrivals.append(int(message.payload))
    session = Properties(PacketTypes.CONNECT)
    session.SessionExpiryInterval = 600
    client.connect("127.0.0.1", 21880 + node, clean_start=False, properties=session)
    client.loop_start()
    return client


publisher = connect("publisher", 1)
for attempt in range(1, 31):
    name, arrivals = f"user{attempt}", []
    # The first login puts the session's queue on node 1, which is never paused.
    first = connect(name, 1, arrivals)
    time.sleep(1)
    first.subscribe(name, qos=1)
    time.sleep(1)
    first.disconnect()
    old = connect(name, 2, arrivals)
    time.sleep(1)
    for number in range(1, 41):
        if number == 11:
            old.on_message = None
            os.kill(second_node, signal.SIGSTOP)
        elif number == 21:
            new = connect(name, 1, arrivals)
        elif number == 31:
            os.kill(second_node, signal.SIGCONT)
        publisher.publish(name, str(number), qos=1).wait_for_publish(5)
        time.sleep(0.1)
    time.sleep(2)
    order = list(dict.fromkeys(arrivals))
    if order != sorted(order):
        print(f"attempt {attempt}: first arrivals:", *order)
        sys.exit(0)
sys.exit("every message arrived in order")
PY
