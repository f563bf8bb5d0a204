"""Tests a service together with a cache that it depends on. KV_STORE names the program from `cargo build --example kv_store`."""

import os
from urllib.request import Request, urlopen


def store():
    command = [os.environ["KV_STORE"], "--listen", "{listen:client}", "--data", "{dir}/data"]
    return {"kind": "command", "nodes": 1, "command": command, "ready": {"http": "/healthz"}}


def test_service_outlives_its_cache(firedrill):
    cluster = firedrill.cluster(
        {**store(), "depends_on": ["cache"], "env": {"CACHE": "{cache.address:client}"}},
        systems={"cache": store()},
        steady_state={"require": ["request.success >= 99%", "request.p99 < 500ms"]},
    )
    assert set(cluster.nodes()) == {"n1", "n1.cache"}
    items = f"http://{cluster.address('n1')}/items"
    cluster.start_load(lambda item: urlopen(Request(f"{items}/{item}", method="PUT"), timeout=1).close(), rate=100)
    fault = cluster.kill("cache.n1")
    fault.heal()
    fault.wait_recovered(timeout=30)
    cluster.finish()
