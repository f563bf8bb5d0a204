"""Measures the time from the fixture's start to a ready three-node chat cluster, as processes and as containers.

    python python/benches/fixture.py [ROUNDS]
"""

import statistics
import sys
import tempfile
import time

from firedrill import Controller
from firedrill.v1.cluster_pb2 import ROLE_LEADER

BACKENDS = ("process", "docker")
SHARDS = 2


def measure(backend):
    """Returns the seconds until the nodes are ready and until every shard has a leader. Both include the controller."""
    with tempfile.TemporaryDirectory() as directory:
        began = time.monotonic()
        system = {"kind": "messaging", "nodes": 3, "shards": SHARDS}
        with Controller.start(cwd=directory) as controller, controller.cluster(system, backend=backend) as cluster:
            ready = time.monotonic() - began
            while time.monotonic() - began < 60:
                replicas = [it for node in cluster.nodes().values() for it in node.replicas]
                if len({it.group for it in replicas if it.role == ROLE_LEADER and it.group.startswith("shard:")}) == SHARDS:
                    return ready, time.monotonic() - began
                time.sleep(0.01)
    sys.exit("no leader was elected within a minute")


# Alternating the backends exposes both to the same noise.
rounds = [[measure(backend) for backend in BACKENDS] for _ in range(int(sys.argv[1]) if sys.argv[1:] else 10)]
print("| Seconds: median (range) | process | docker | docker / process |\n|---|---:|---:|---:|")
for index, name in enumerate(["Nodes ready", "Leaders seen"]):
    process, docker = ([it[index] for it in times] for times in zip(*rounds))
    cells = [f"{statistics.median(it):.2f} ({min(it):.2f} to {max(it):.2f})" for it in (process, docker)]
    print(f"| {name} | {' | '.join(cells)} | {statistics.median(docker) / statistics.median(process):.1f} |")
