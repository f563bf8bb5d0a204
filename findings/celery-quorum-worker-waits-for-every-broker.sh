#!/usr/bin/env bash
# Celery 5.7.0 with kombu 5.7.0, on RabbitMQ 4.2.5: with a quorum queue, a worker that has connected to a healthy node runs no task until
# it has also tried every other URL in `broker_url`. It declares the queues for delayed delivery through each URL in turn, with retries.
# So each node that refuses connections costs 17 s, at each start and each reconnect. With a classic queue, it costs nothing.
# See examples/celery/README.md.
#
# Output, with times that vary by a second or two:
#   classic queue, 1 of 2 URLs down: first task 0 s after the connection
#   quorum queue, 0 of 1 URLs down: first task 1 s after the connection
#   quorum queue, 1 of 2 URLs down: first task 17 s after the connection
#   quorum queue, 2 of 3 URLs down: first task 34 s after the connection
#
# Needs micromamba and python3 with venv.
set -euo pipefail
dir=$(mktemp -d)
stop() { xargs -r kill -KILL <"$dir/pid"; jobs -p | xargs -r kill; wait; }
trap 'stop 2>/dev/null || true; rm -rf "$dir"' EXIT
cd "$dir"
micromamba create --quiet --yes --prefix "$dir/rabbitmq" --override-channels --channel conda-forge rabbitmq-server=4.2.5 >/dev/null
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check celery==5.7.0 kombu==5.7.0
export PATH=$dir/rabbitmq/lib/rabbitmq/sbin:$dir/rabbitmq/bin:$PATH HOME=$dir ERL_EPMD_PORT=24370 ERL_EPMD_ADDRESS=127.0.0.1
epmd &
printf '%s\n' 'listeners.tcp.default = 127.0.0.1:25771' 'distribution.listener.interface = 127.0.0.1' >rabbitmq.conf
RABBITMQ_NODENAME=n1@localhost RABBITMQ_DIST_PORT=25770 RABBITMQ_CONFIG_FILE=$dir/rabbitmq.conf RABBITMQ_PID_FILE=$dir/pid \
  RABBITMQ_MNESIA_BASE=$dir/data RABBITMQ_LOG_BASE=$dir/data RABBITMQ_ENABLED_PLUGINS_FILE=$dir/plugins rabbitmq-server >rabbitmq.log 2>&1 &
timeout 300 bash -c "until (: <>/dev/tcp/127.0.0.1/25771) 2>/dev/null; do sleep 1; done"

cat >worker.py <<'PY'
import logging, os, sys, time
from celery import Celery

queue_type, down = sys.argv[1], int(sys.argv[2])
# Only the first port has a server.
app = Celery(broker=[f"amqp://127.0.0.1:{25771 + offset}" for offset in range(1 + down)])
app.conf.update(task_default_queue=f"{queue_type}-{down}", task_default_queue_type=queue_type, worker_enable_remote_control=False,
                worker_redirect_stdouts=False)
connected = []
logging.getLogger("celery.worker.consumer.connection").addFilter(lambda _record: connected.append(time.monotonic()))


@app.task(name="report")
def report():
    print(round(time.monotonic() - connected[0]), flush=True)
    os._exit(0)


report.delay()
app.worker_main(["--quiet", "worker", "--pool=solo", "--loglevel=INFO", "--logfile=worker.log", "--without-gossip", "--without-mingle"])
PY
# observe QUEUE_TYPE URLS_DOWN LEAST_SECONDS MOST_SECONDS
observe() {
  local seconds
  seconds=$(C_FORCE_ROOT=1 timeout 120 venv/bin/python -W ignore worker.py "$1" "$2" 2>/dev/null)
  echo "$1 queue, $2 of $((1 + $2)) URLs down: first task $seconds s after the connection"
  [ "$seconds" -ge "$3" ] && [ "$seconds" -le "$4" ]
}
observe classic 1 0 8
observe quorum 0 0 8
observe quorum 1 15 25
observe quorum 2 30 45
