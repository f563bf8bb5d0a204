"""Finds lost writes with the test's own client. KV_STORE names the program from `cargo build --example kv_store`."""

import os
from urllib.request import Request, urlopen

import pytest
from firedrill import Failed


def kill_under_load(firedrill, *options):
    command = [os.environ["KV_STORE"], "--listen", "{listen:client}", "--data", "{dir}/data", *options]
    cluster = firedrill.cluster(
        {"kind": "command", "nodes": 1, "command": command, "ready": {"http": "/healthz"}},
        steady_state={"require": ["put.success >= 99%", "put.p99 < 500ms"]},
    )
    items = f"http://{cluster.address('n1')}/items"

    def put(item):
        urlopen(Request(f"{items}/{item}", method="PUT"), timeout=1).close()

    def read_back():
        with urlopen(items, timeout=10) as response:
            return response.read().split()

    cluster.start_load(put, rate=100, read_back=read_back)
    fault = cluster.kill({"node": "n1"})
    fault.heal()
    fault.wait_recovered(timeout=30)
    return cluster.finish()


def test_store_keeps_acknowledged_writes(firedrill):
    loss = kill_under_load(firedrill).data_loss
    assert loss.acknowledged > 0 and loss.lost == 0


def test_buffered_store_loses_them(firedrill):
    with pytest.raises(Failed, match="lost-acked is violated") as failed:
        kill_under_load(firedrill, "--buffered")
    assert failed.value.result.data_loss.lost > 0
