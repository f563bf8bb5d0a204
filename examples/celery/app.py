#!/usr/bin/env python3
"""A web service that hands each request to a Celery worker. Usage: app.py web PORT | app.py worker

A task takes time, and ends with a line in the file $RUNS. That file is outside the broker, so it tells what has really run.
"""

import os
import sys
import time
from http.server import BaseHTTPRequestHandler, HTTPServer

from celery import Celery

app = Celery("app", broker=[f"amqp://{address}" for address in os.environ["BROKERS"].split(",")])
app.conf.update(
    broker_transport_options={"confirm_publish": os.environ["CONFIRM_PUBLISH"] == "true"},
    task_acks_late=True,
    task_default_queue_type=os.environ.get("QUEUE_TYPE", "classic"),
    task_publish_retry=False,
    worker_enable_remote_control=False,
    worker_prefetch_multiplier=int(os.environ.get("PREFETCH_MULTIPLIER", 4)),
)


@app.task(name="work")
def work(line):
    time.sleep(0.2)
    with open(os.environ["RUNS"], "a") as runs:
        runs.write(f"{line}\n")


class Handler(BaseHTTPRequestHandler):
    def answer(self, action):
        try:
            status, text = 200, str(action())
        except Exception as error:
            status, text = 500, repr(error)
        self.send_response(status)
        self.end_headers()
        self.wfile.write(text.encode())

    def do_POST(self):
        line = self.rfile.read(int(self.headers["Content-Length"])).decode()
        self.answer(lambda: work.delay(line))

    def do_GET(self):
        """Answers with the number of tasks that wait in the queue."""
        self.answer(waiting)


def waiting():
    with app.connection_for_read() as connection:
        return connection.default_channel.queue_declare("celery", passive=True).message_count


if sys.argv[1] == "web":
    HTTPServer.request_queue_size = 1024
    HTTPServer(("", int(sys.argv[2])), Handler).serve_forever()
else:
    app.worker_main(["worker", "--pool=threads", "--concurrency=8", "--loglevel=INFO", "--without-gossip", "--without-mingle", "--without-heartbeat"])
