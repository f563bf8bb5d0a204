"""A firedrill driver for Redis pub/sub, with one channel per inbox. The guide is firedrill's docs/drivers.md."""

import firedrill
import redis
from redis.asyncio import Redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff


class PubSubDriver(firedrill.Driver):
    description = f"redis-py {redis.__version__}, no retries"
    # These leave the outcome unknown. Any other exception of the library ends the driver with its traceback.
    errors = (redis.ConnectionError, redis.TimeoutError)
    # After these, the operation certainly had no effect.
    rejections = (redis.BusyLoadingError,)

    async def connect(self, connection):
        """Runs for as long as one connection of one session lasts. firedrill reconnects."""
        # A library's own retries would hide outages and create duplicates.
        client = Redis(host=connection.node.host, port=connection.node.port, retry=Retry(NoBackoff(), 0))
        async with client, client.pubsub() as subscription:
            await subscription.subscribe(connection.session.inbox)
            async for message in subscription.listen():
                if message["type"] == "subscribe":
                    connection.ready(client)
                elif message["type"] == "message":
                    await connection.deliver(message["data"])

    async def send(self, connection, op):
        """Returns once the server has acknowledged the message."""
        await connection.client.publish(op.inbox, op.body)


if __name__ == "__main__":
    PubSubDriver().run()
