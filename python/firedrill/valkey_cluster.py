"""`firedrill-driver-valkey-cluster`: one hash per log, where a write counts once a replica has it.

See docs/systems/valkey-cluster.md in the repository.
"""

import asyncio
import time

import redis
import redis.asyncio
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.crc import key_slot

from .driver import Driver, Status
from .errors import Rejected

# The logs of each shard share a hash tag, whose slot starts on that shard's primary.
TAGS = ["b", "c", "a"]
# The first slot of each primary. It holds no log and is never migrated, so it tells which nodes form the shard.
FIRST_SLOTS = [0, 5461, 10923]
# Seconds for which a node's status is reused.
STATUS_TTL = 0.1
# Seconds after which the slots are looked up again, because a dead primary sends no redirection.
REFRESH_INTERVAL = 0.25


def client(address):
    host, port = address.rsplit(":", 1)
    # RESP2 and no retries: the driver needs the server's own answers, and one attempt per call.
    it = redis.asyncio.Redis(host=host, port=int(port), protocol=2, retry=Retry(NoBackoff(), 0), max_connections=10_000)
    it.response_callbacks.pop("CLUSTER SLOTS", None)
    return it


def holders(slots, slot):
    """Returns the addresses of a slot's primary and replicas, from an answer to CLUSTER SLOTS."""
    nodes = next((nodes for first, last, *nodes in slots if first <= slot <= last), [])
    return [f"{host.decode()}:{port}" for host, port, *_ in nodes]


class ValkeyClusterDriver(Driver):
    description = f"redis-py {redis.__version__} without retries. The driver follows CLUSTER SLOTS, and sends WAIT 1 after each write."
    routes = idempotent = accepts_shards = True
    errors = (redis.RedisError,)

    async def start(self):
        self.clients = {name: client(f"{node.host}:{node.port}") for name, node in self.nodes.items()}
        self.direct = {name: client(node.direct["client"]) for name, node in self.nodes.items()}
        self.by_address = {node.advertised["client"]: node for node in self.nodes.values()}
        self.slots, self.reports = [], {}
        self.refreshing = asyncio.create_task(self.refresh())

    async def refresh(self):
        """Asks the nodes in turn who owns the slots."""
        while True:
            for node in self.clients.values():
                try:
                    self.slots = await asyncio.wait_for(node.execute_command("CLUSTER SLOTS"), REFRESH_INTERVAL)
                except (redis.RedisError, OSError, asyncio.TimeoutError):
                    pass
                await asyncio.sleep(REFRESH_INTERVAL)

    async def set_up(self, logs, sessions):
        for node in self.direct.values():
            if (await node.execute_command("CLUSTER INFO"))["cluster_state"] != "ok":
                raise Rejected("the cluster has not formed")

    def locate(self, log):
        """Returns the key of `log`, and the primary that holds it."""
        key = f"{{{TAGS[self.shard_of[log] % len(TAGS)]}}}{log}"
        owners = holders(self.slots, key_slot(key.encode()))
        if not owners:
            raise Rejected("the slot has no known owner")
        return key, self.by_address[owners[0]]

    async def put(self, op):
        key, node = self.locate(op.log)
        # A retry writes again, so its WAIT also covers what the first attempt left unreplicated.
        async with self.clients[node.name].pipeline(transaction=False) as pipe:
            pipe.hset(key, op.item, op.body).wait(1, max(int(op.timeout * 1000), 1))
            stored, replicas = await pipe.execute(raise_on_error=False)
        if isinstance(stored, Exception):
            raise Rejected(type(stored).__name__)
        if isinstance(replicas, Exception) or replicas < 1:
            raise TimeoutError

    async def read(self, log):
        key, node = self.locate(log)
        return sorted((int(item), body) for item, body in (await self.clients[node.name].hgetall(key)).items())

    async def report(self, node):
        async with self.direct[node.name].pipeline(transaction=False) as pipe:
            return await asyncio.wait_for(pipe.execute_command("CLUSTER SLOTS").info("replication").execute(), 2)

    async def status(self, node, shard):
        asked, report = self.reports.get(node.name, (0, None))
        if report is None or time.monotonic() - asked > STATUS_TTL:
            report = asyncio.create_task(self.report(node))
            # Its error is of no interest once the callers have left.
            report.add_done_callback(asyncio.Task.exception)
            self.reports[node.name] = time.monotonic(), report
        slots, info = await asyncio.shield(report)
        members, delay_ms = holders(slots, FIRST_SLOTS[shard]), round(STATUS_TTL * 1000)
        if node.advertised["client"] not in members:
            return Status("none")
        if info["role"] == "master":
            return Status("leader", in_sync=info.get("slave0", {}).get("state") == "online", delay_ms=delay_ms)
        return Status("follower", in_sync=info["master_link_status"] == "up", delay_ms=delay_ms)


def main():
    ValkeyClusterDriver().run()
