"""A firedrill driver for toy_broker.py, on plain sockets. See docs/drivers.md and toy_broker.yaml."""

import asyncio
import contextlib
import json

import firedrill


def write(writer, **fields):
    writer.write(json.dumps(fields).encode() + b"\n")


class ToyDriver(firedrill.Driver):
    async def connect(self, connection):
        session, sending = connection.session, {}
        reader, writer = await asyncio.open_connection(connection.node.host, connection.node.port)
        with contextlib.closing(writer):
            write(writer, user=session.user, session=f"{session.user}/{session.device}", inbox=session.inbox)
            while frame := json.loads(await reader.readuntil()):
                if frame["type"] == "ready":
                    connection.ready((writer, sending))
                elif frame["type"] == "message":
                    await connection.deliver(bytes.fromhex(frame["body"]), frame["sender"])
                    write(writer, type="ack", id=frame["id"])
                elif sent := sending.pop(frame["ref"], None):
                    sent.set()

    async def send(self, connection, op):
        writer, sending = connection.client
        sent = sending[op.item] = asyncio.Event()
        write(writer, type="send", ref=op.item, to=op.inbox, body=op.body.hex())
        await sent.wait()


if __name__ == "__main__":
    ToyDriver().run()
