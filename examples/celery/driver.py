"""Submits tasks through the web service, and counts each as run never, once or twice by the workers' side effect."""

import asyncio
import os
import time
from pathlib import Path

from firedrill.driver import Driver

# The file that scenario.yaml names in RUNS.
RUNS = Path(os.environ.get("FIREDRILL_SYSTEM_DIR", "."), "..", "runs.log")
# Seconds without a finished task after which the workers count as idle. A task takes 0.2 s.
QUIET = 2


async def call(node, method, body=b""):
    reader, writer = await asyncio.open_connection(node.host, node.port)
    try:
        writer.write(b"%s / HTTP/1.0\r\nContent-Length: %d\r\n\r\n%s" % (method, len(body), body))
        head, _, text = (await reader.read()).partition(b"\r\n\r\n")
    finally:
        writer.close()
    if not head.startswith(b"HTTP/1.0 200"):
        raise ConnectionError(text.decode())
    return text


class Tasks(Driver):
    description = "one HTTP request per task; a task counts as delivered when its line is in runs.log"
    last_run = 0

    async def put(self, op):
        await call(op.node, b"POST", f"{op.log} {op.body.hex()}".encode())

    async def request(self, op):
        await call(op.node, b"POST", b"health 00")

    async def consume(self, deliver):
        RUNS.touch()
        with RUNS.open() as runs:
            unread = ""
            while True:
                *lines, unread = (unread + runs.read()).split("\n")
                for log, body in map(str.split, lines):
                    if log != "health":
                        self.last_run = time.monotonic()
                        await deliver(log, bytes.fromhex(body))
                await asyncio.sleep(0.01)

    async def drain(self):
        is_empty = await call(next(iter(self.nodes.values())), b"GET") == b"0"
        return is_empty and time.monotonic() - self.last_run > QUIET


Tasks().run()
