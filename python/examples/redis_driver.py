"""A firedrill driver for lists on one Redis server, on redis-py. See docs/drivers.md and redis_driver.yaml."""

import firedrill
import redis
from redis.asyncio import Redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff


class RedisDriver(firedrill.Driver):
    description = f"redis-py {redis.__version__}, no retries"
    errors = (redis.RedisError,)
    rejections = (redis.BusyLoadingError, redis.ReadOnlyError)

    async def start(self):
        # By default redis-py repeats a command after a connection error, which could append an item twice.
        options = {"retry": Retry(NoBackoff(), 0), "max_connections": 1000}
        self.clients = {name: Redis(host=node.host, port=node.port, **options) for name, node in self.nodes.items()}

    async def put(self, op):
        return await self.clients[op.node.name].rpush(op.log, op.body)

    async def request(self, op):
        await self.clients[op.node.name].ping()

    async def read(self, log):
        return enumerate(await next(iter(self.clients.values())).lrange(log, 0, -1), start=1)


if __name__ == "__main__":
    RedisDriver().run()
