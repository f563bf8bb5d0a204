"""`firedrill-driver-matrix`: users who send to rooms and follow them by `/sync`, through the Matrix client-server API.

Each inbox is a room that all users have joined. See docs/systems/synapse.md in the repository.
"""

import base64
import json
import secrets
from dataclasses import dataclass, field

import aiohttp

from .driver import Driver
from .errors import Rejected

# Far more than a test sends to one room, so that a timeline never has a gap to fill.
EVENTS_MAX = 1000
# A real client follows all its rooms, so its token moves on often. Here it follows one, and a short wait has the same effect.
SYNC_WAIT_MS = 500
MESSAGES = {"types": ["m.room.message"], "limit": EVENTS_MAX}


class ServerError(Exception):
    """A status of 500 or more. The request may have taken effect."""


@dataclass
class Device:
    """What a client keeps between its connections."""

    token: str
    since: str = ""
    # The events after `since` that a connection delivered before it was cut.
    delivered: set = field(default_factory=set)


def body_of(event):
    return base64.b64decode(event["content"]["body"])


class MatrixDriver(Driver):
    description = f"aiohttp {aiohttp.__version__} without retries. A repeated send keeps its transaction id and its access token."
    idempotent = True
    errors = (aiohttp.ClientError, ServerError)
    rejections = (aiohttp.ClientConnectorError,)

    async def start(self):
        self.http = aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0), timeout=aiohttp.ClientTimeout())
        self.first = next(iter(self.nodes.values()))
        # The prefix keeps runs apart on a server that outlives them.
        self.prefix, self.password = secrets.token_hex(4), secrets.token_hex(16)
        self.users, self.rooms, self.devices = {}, {}, {}

    async def call(self, node, method, path, token=None, body=None, **query):
        url = f"http://{node.host}:{node.port}/_matrix/client/v3/{path}"
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        async with self.http.request(method, url, params=query, json=body, headers=headers) as response:
            if response.status >= 400:
                status = f"status {response.status}"
                raise ServerError(f"{status}: {await response.text()}") if response.status >= 500 else Rejected(status)
            return await response.json()

    async def set_up(self, logs, sessions):
        """Goes on where an earlier call failed."""
        for user in sorted({session.user for session in sessions} - self.users.keys()):
            account = {"username": f"u{self.prefix}-{len(self.users)}", "password": self.password, "auth": {"type": "m.login.dummy"}}
            self.users[user] = await self.call(self.first, "POST", "register", body=account)
        tokens = [account["access_token"] for account in self.users.values()]
        for inbox in sorted({session.inbox for session in sessions} - self.rooms.keys()):
            room = (await self.call(self.first, "POST", "createRoom", tokens[0], {"preset": "public_chat"}))["room_id"]
            for token in tokens[1:]:
                await self.call(self.first, "POST", f"rooms/{room}/join", token, {})
            self.rooms[inbox] = room
        for session in set(sessions) - self.devices.keys():
            identifier = {"type": "m.id.user", "user": self.users[session.user]["user_id"]}
            login = {"type": "m.login.password", "identifier": identifier, "password": self.password}
            device = Device((await self.call(self.first, "POST", "login", body=login))["access_token"])
            _, device.since = await self.sync(self.first, session, device, 0)
            self.devices[session] = device

    async def sync(self, node, session, device, wait_ms):
        """Returns the new messages of the session's room, and the token that follows them."""
        room, nothing = self.rooms[session.inbox], {"types": []}
        wanted = {"room": {"rooms": [room], "timeline": MESSAGES, "state": nothing, "ephemeral": nothing}, "presence": nothing}
        since = {"since": device.since} if device.since else {}
        answer = await self.call(node, "GET", "sync", device.token, filter=json.dumps(wanted), timeout=wait_ms, **since)
        joined = answer.get("rooms", {}).get("join", {}).get(room, {})
        return joined.get("timeline", {}).get("events", []), answer["next_batch"]

    async def connect(self, connection):
        device, wait_ms = self.devices[connection.session], 0
        while True:
            events, since = await self.sync(connection.node, connection.session, device, wait_ms)
            connection.ready(device)
            for event in events:
                if event["event_id"] not in device.delivered:
                    await connection.deliver(body_of(event))
                    device.delivered.add(event["event_id"])
            device.since, device.delivered, wait_ms = since, set(), SYNC_WAIT_MS

    async def send(self, connection, op):
        message = {"msgtype": "m.text", "body": base64.b64encode(op.body).decode()}
        path = f"rooms/{self.rooms[op.inbox]}/send/m.room.message/{op.item}"
        await self.call(connection.node, "PUT", path, connection.client.token, message)

    async def read(self, log):
        """Returns the stored history of a room, which can differ from what `/sync` delivered."""
        token, events, page = next(iter(self.users.values()))["access_token"], [], {}
        while True:
            query = {"dir": "f", "limit": EVENTS_MAX, "filter": json.dumps(MESSAGES), **page}
            answer = await self.call(self.first, "GET", f"rooms/{self.rooms[log]}/messages", token, **query)
            events += answer["chunk"]
            if "end" not in answer:
                return list(enumerate(map(body_of, events), 1))
            page = {"from": answer["end"]}


def main():
    MatrixDriver().run()
