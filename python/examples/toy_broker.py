#!/usr/bin/env python3
"""A small clustered message broker, with bugs that can be switched on. See toy_broker.yaml.

Every node keeps every message in memory, and passes those that it accepted to its peers until they confirm them. A
session gets its inbox from the start at each login, less what it has acknowledged. That is at-least-once delivery
through partitions and disconnects, but not through a crash. The protocol is one JSON object per line.
"""

import argparse
import asyncio
import collections
import contextlib
import json
import uuid

BUGS = {
    "none": "it works",
    "starve": "the user u7 gets nothing",
    "drop-cross-node": "a message reaches only the sessions on the node that accepted it",
    "forget-offline": "a session gets only what arrives while it is connected",
}


def write(writer, **fields):
    writer.write(json.dumps(fields).encode() + b"\n")


class Broker:
    def __init__(self, name, peers, bug):
        self.name, self.bug = name, bug
        self.outboxes = {peer: asyncio.Queue() for peer in peers}
        self.inboxes = collections.defaultdict(dict)  # inbox -> id -> message
        self.online = collections.defaultdict(dict)  # inbox -> writer -> login
        self.acknowledged = set()  # (session, id)

    def push(self, writer, login, message):
        if (login["session"], message["id"]) in self.acknowledged:
            return
        if self.bug == "starve" and login["user"] == "u7":
            return
        if self.bug == "drop-cross-node" and message["node"] != self.name:
            return
        write(writer, **message)

    def apply(self, record):
        """Stores a message or an acknowledgement, from a client or a peer."""
        if record["type"] == "ack":
            self.acknowledged.add((record["session"], record["id"]))
        elif record["id"] not in self.inboxes[record["to"]]:
            self.inboxes[record["to"]][record["id"]] = record
            for writer, login in self.online[record["to"]].items():
                self.push(writer, login, record)

    def publish(self, **record):
        self.apply(record)
        for outbox in self.outboxes.values():
            outbox.put_nowait(record)

    async def serve_client(self, reader, writer):
        login = json.loads(await reader.readuntil())
        self.online[login["inbox"]][writer] = login
        try:
            write(writer, type="ready")
            if self.bug != "forget-offline":
                for message in self.inboxes[login["inbox"]].values():
                    self.push(writer, login, message)
            async for line in reader:
                request = json.loads(line)
                if request["type"] == "ack":
                    self.publish(type="ack", session=login["session"], id=request["id"])
                else:
                    origin = {"id": uuid.uuid4().hex, "node": self.name, "sender": login["user"]}
                    self.publish(type="message", to=request["to"], body=request["body"], **origin)
                    write(writer, type="sent", ref=request["ref"])
        finally:
            del self.online[login["inbox"]][writer]

    async def serve_peer(self, reader, writer):
        async for line in reader:
            for record in json.loads(line)["records"]:
                self.apply(record)
            write(writer, type="stored")

    async def replicate(self, peer):
        outbox, records = self.outboxes[peer], []
        while True:
            with contextlib.suppress(OSError, EOFError, asyncio.TimeoutError):
                reader, writer = await asyncio.wait_for(asyncio.open_connection(*peer.rsplit(":", 1)), 1)
                with contextlib.closing(writer):
                    while True:
                        records = records or [await outbox.get()]
                        records += [outbox.get_nowait() for _ in range(min(outbox.qsize(), 500 - len(records)))]
                        write(writer, records=records)
                        await asyncio.wait_for(reader.readuntil(), 1)
                        records = []
            await asyncio.sleep(0.1)


async def listen(address, serve):
    async def handle(reader, writer):
        # A connection may end at any point, even within a line.
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError, json.JSONDecodeError):
            await serve(reader, writer)

    return await asyncio.start_server(handle, *address.rsplit(":", 1), limit=1 << 24)


async def main():
    parser = argparse.ArgumentParser(description=__doc__)
    for option in ("--name", "--listen", "--peer-listen"):
        parser.add_argument(option, required=True)
    parser.add_argument("--peers", required=True, help="NAME=IP:PORT for every node, joined by commas")
    parser.add_argument("--bug", choices=BUGS, default="none", help="; ".join(map(": ".join, BUGS.items())))
    args = parser.parse_args()
    peers = [address for name, address in (peer.split("=") for peer in args.peers.split(",")) if name != args.name]
    broker = Broker(args.name, peers, args.bug)
    servers = [await listen(args.peer_listen, broker.serve_peer), await listen(args.listen, broker.serve_client)]
    await asyncio.gather(*(server.serve_forever() for server in servers), *map(broker.replicate, peers))


if __name__ == "__main__":
    asyncio.run(main())
