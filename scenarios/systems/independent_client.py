#!/usr/bin/env python3
"""Writes in a loop with a system's own client, and reports the longest gap between two successes. Used by results.py.

Usage: independent_client.py SYSTEM HOST:PORT SECONDS OUTPUT_FILE

It shares no code with firedrill. On the brokers it uses the load's stream or queue, because another would hold its own election.
"""

import asyncio
import json
import os
import pathlib
import subprocess
import sys
import time

TIMEOUT = 0.5
PAUSE = 0.02


def call(*command):
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=True).stdout.split()


def etcd(_host, _port):
    # The preset sets ETCDCTL_ENDPOINTS.
    return lambda: call("etcdctl", "put", "independent", "1") == ["OK"]


def valkey(host, port):
    def write():
        primary = call("valkey-cli", "-h", host, "-p", port, "sentinel", "get-master-addr-by-name", "main")
        return call("valkey-cli", "-h", primary[0], "-p", primary[1], "set", "independent", "1") == ["OK"]

    return write


def postgres(_host, _port):
    primary = f"host={os.environ['NODES']} user=postgres target_session_attrs=primary"
    statement = "CREATE TABLE IF NOT EXISTS independent (n int); INSERT INTO independent VALUES (1)"
    return lambda: "INSERT" in call("psql", "-X", primary, "-c", statement)


def patroni(host, port):
    return postgres(host, port)


def mongodb(host, port):
    import pymongo

    # The driver uses the asynchronous client.
    items = pymongo.MongoClient(host, int(port), replicaSet="firedrill", w="majority", timeoutMS=1000 * TIMEOUT).independent.items
    return lambda: items.insert_one({}).acknowledged


def nats(host, port):
    import nats as client

    loop = asyncio.new_event_loop()
    jetstream = loop.run_until_complete(client.connect(f"nats://{host}:{port}")).jetstream()
    return lambda: loop.run_until_complete(jetstream.publish("firedrill.independent", b"1", timeout=TIMEOUT)).seq > 0


def rabbitmq(host, port):
    import pika

    channel = pika.BlockingConnection(pika.ConnectionParameters(host, int(port))).channel()
    channel.confirm_delivery()
    properties = pika.BasicProperties(type="independent", delivery_mode=2)
    # It returns nothing once the broker has confirmed, and raises otherwise.
    return lambda: channel.basic_publish("", "firedrill", b"1", properties, mandatory=True) is None


def main():
    if len(sys.argv) != 5:
        sys.exit(__doc__)
    system, address, seconds, output = sys.argv[1:]
    clients = (etcd, valkey, postgres, patroni, mongodb, nats, rabbitmq)
    write = {client.__name__: client for client in clients}[system](*address.rsplit(":", 1))
    successes, longest_failure = [], 0
    first_deadline, end = time.monotonic() + 1, time.monotonic() + float(seconds)
    while (began := time.monotonic()) < end:
        try:
            succeeded = write()
        except Exception as error:  # Each client has its own errors, and all mean the same here.
            print(repr(error), file=sys.stderr)
            succeeded = False
        now = time.monotonic()
        if succeeded:
            successes.append((now, now - began))
        elif not successes and now > first_deadline:
            sys.exit("no write succeeded at the start, so the outage may have begun earlier")
        else:
            longest_failure = max(longest_failure, now - began)
        time.sleep(PAUSE)
    if len(successes) < 2 or successes[-1][0] < end - 1:
        sys.exit("the writes had not resumed by the end")
    gap, last = max((after[0] - before[0], index) for index, (before, after) in enumerate(zip(successes, successes[1:])))
    # The gap exceeds the outage by at most one attempt that was under way when it ended, and one write at each edge.
    bound = longest_failure + 2 * (PAUSE + max(latency for _, latency in successes[max(last - 9, 0) : last + 1]))
    pathlib.Path(output).write_text(json.dumps({"gap_ms": 1000 * gap, "bound_ms": 1000 * bound}))


if __name__ == "__main__":
    main()
