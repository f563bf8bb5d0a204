#!/usr/bin/env python3
"""A chat server that sends each message to everyone who is connected to it. Usage: chat.py PORT"""

import asyncio
import sys

from websockets import ConnectionClosed
from websockets.asyncio.server import broadcast, serve


async def main(port):
    async def chat(connection):
        try:
            async for message in connection:
                broadcast(server.connections, message)
        except ConnectionClosed:
            pass

    async with serve(chat, port=port) as server:
        print("listening", flush=True)
        await server.serve_forever()


asyncio.run(main(int(sys.argv[1])))
