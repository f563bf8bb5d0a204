#!/usr/bin/env bash
# RabbitMQ 4.2.5, MQTT 5 at QoS 1: with the default classic queue, a message for a persistent session gets its PUBACK before it is on
# the disk. The message survives a kill of the broker, but not a power loss. With `mqtt.durable_queue_type = quorum`, it survives both.
# The data is on ext4 in an image file. A copy of that file has only what reached the device, as a disk has after a power loss.
# See docs/systems/mqtt.md.
#
# Output:
#   classic, kill: 50 of 50 acknowledged messages arrived
#   classic, power-loss: 0 of 50 acknowledged messages arrived
#   quorum, power-loss: 50 of 50 acknowledged messages arrived
#
# Needs root for a loop device, mkfs.ext4, micromamba and python3 with venv.
set -euo pipefail
dir=$(mktemp -d)
kill_broker() { kill -KILL "$(cat "$dir/pid")" && rm "$dir/pid"; wait "$broker" || true; }
stop() { kill_broker; jobs -p | xargs -r kill; wait; umount --lazy "$dir/disk"; }
trap 'stop 2>/dev/null || true; rm -rf "$dir"' EXIT
micromamba create --quiet --yes --prefix "$dir/rabbitmq" --channel conda-forge rabbitmq-server=4.2.5 >/dev/null
python3 -m venv "$dir/venv"
"$dir/venv/bin/pip" install --quiet --disable-pip-version-check paho-mqtt==2.2.0
export PATH=$dir/rabbitmq/lib/rabbitmq/sbin:$dir/rabbitmq/bin:$PATH:/usr/sbin HOME=$dir ERL_EPMD_PORT=24369 ERL_EPMD_ADDRESS=127.0.0.1
epmd &

cat >"$dir/client.py" <<'PY'
import sys, time
import paho.mqtt.client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

action, seen = sys.argv[1], {"present": None, "acks": [], "messages": set()}
client = paho.Client(paho.CallbackAPIVersion.VERSION2, "sender" if action == "publish" else "recipient", protocol=paho.MQTTv5)
client.on_connect = lambda _client, _data, flags, *_: seen.update(present=flags.session_present)
client.on_publish = lambda _client, _data, _id, reason, _: seen["acks"].append(reason.value)
client.on_message = lambda _client, _data, message: seen["messages"].add(message.payload)
session = Properties(PacketTypes.CONNECT)
session.SessionExpiryInterval = 600
client.connect("127.0.0.1", 21881, clean_start=False, properties=session)
client.loop_start()
if action == "subscribe":
    client.subscribe("inbox", qos=1)
    time.sleep(2)
elif action == "publish":
    for number in range(50):
        client.publish("inbox", str(number), qos=1).wait_for_publish(5)
    time.sleep(2)
    assert seen["acks"] == [0] * 50, seen
else:
    time.sleep(4)
    assert seen["present"], "the session is gone"
    print(len(seen["messages"]))
client.disconnect()
PY
client() { "$dir/venv/bin/python" "$dir/client.py" "$1"; }

start_broker() {
  RABBITMQ_NODENAME=n1@localhost RABBITMQ_DIST_PORT=25671 RABBITMQ_CONFIG_FILE=$dir/broker.conf RABBITMQ_PID_FILE=$dir/pid \
    RABBITMQ_MNESIA_BASE=$dir/disk/$trial RABBITMQ_LOG_BASE=$dir RABBITMQ_ENABLED_PLUGINS_FILE=$dir/plugins \
    RABBITMQ_ENABLED_PLUGINS=rabbitmq_mqtt rabbitmq-server >"$dir/log" 2>&1 &
  broker=$!
  timeout 120 bash -c "until grep -q 'completed with' '$dir/log' && (: <>/dev/tcp/127.0.0.1/21881) 2>/dev/null; do sleep 1; done"
}

mkdir "$dir/disk"
truncate --size 256M "$dir/image"
mkfs.ext4 -q "$dir/image"
mount -o loop "$dir/image" "$dir/disk"
for trial in classic,kill,50 classic,power-loss,0 quorum,power-loss,50; do
  IFS=, read -r queue fault expected <<<"$trial"
  printf '%s\n' 'listeners.tcp = none' 'mqtt.listeners.tcp.default = 127.0.0.1:21881' 'distribution.listener.interface = 127.0.0.1' \
    "mqtt.durable_queue_type = $queue" >"$dir/broker.conf"
  start_broker
  client subscribe
  # Only the messages are at stake, and not the session or the broker's own files.
  sync --file-system "$dir/disk"
  client publish
  kill_broker
  if [ "$fault" = power-loss ]; then
    cp "$dir/image" "$dir/copy"
    umount --lazy "$dir/disk"
    mv "$dir/copy" "$dir/image"
    mount -o loop "$dir/image" "$dir/disk"
  fi
  start_broker
  arrived=$(client receive)
  echo "$queue, $fault: $arrived of 50 acknowledged messages arrived"
  [ "$arrived" = "$expected" ]
  kill_broker
done
