"""A firedrill driver for one Redis server, on redis-py. See docs/drivers.md and redis_driver.yaml."""

import asyncio
import sys

import grpc
import redis
from redis.asyncio import Redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

from firedrill.v1 import driver_pb2 as pb
from firedrill.v1 import driver_pb2_grpc

Request, Response = pb.PerformRequest, pb.PerformResponse


def connect(address):
    host, port = address.rsplit(":", 1)
    # By default redis-py repeats a command after a connection error, which could append an item twice.
    return Redis(host=host, port=int(port), retry=Retry(NoBackoff(), 0), max_connections=1000)


class RedisDriver(driver_pb2_grpc.DriverServicer):
    async def Configure(self, request, context):
        self.clients = {node.name: connect(node.address) for node in request.nodes}
        return pb.DriverFeatures(description=f"redis-py {redis.__version__}, no retries", reads=True)

    async def attempt(self, request):
        """Returns the position of a put."""
        if request.kind == Request.KIND_PUT:
            return await self.clients[request.node].rpush(request.log, request.body)
        if request.kind == Request.KIND_REQUEST:
            await self.clients[request.node].ping()

    async def answer(self, request):
        try:
            position = await asyncio.wait_for(self.attempt(request), request.timeout_ms / 1000)
            return Response(id=request.id, outcome=Response.OUTCOME_OK, position=position)
        except (redis.BusyLoadingError, redis.ReadOnlyError) as error:
            # The server refused the command.
            return Response(id=request.id, outcome=Response.OUTCOME_FAILED, error=type(error).__name__)
        except (redis.RedisError, asyncio.TimeoutError) as error:
            # The command may have been sent. When in doubt, UNKNOWN is always correct.
            return Response(id=request.id, outcome=Response.OUTCOME_UNKNOWN, error=type(error).__name__)

    async def Perform(self, requests, context):
        finished, running = asyncio.Queue(), set()

        async def dispatch():
            async for request in requests:
                task = asyncio.create_task(self.answer(request))
                running.add(task)
                task.add_done_callback(finished.put_nowait)

        running.add(asyncio.create_task(dispatch()))
        while True:
            task = await finished.get()
            running.remove(task)
            yield task.result()

    async def ReadLog(self, request, context):
        try:
            bodies = await next(iter(self.clients.values())).lrange(request.log, 0, -1)
        except redis.RedisError as error:
            await context.abort(grpc.StatusCode.UNAVAILABLE, str(error))
        for position, body in enumerate(bodies, start=1):
            yield pb.StoredItem(position=position, body=body)

    async def SetUp(self, request, context):
        await context.abort(grpc.StatusCode.UNIMPLEMENTED, "lists need no setup")


async def main():
    server = grpc.aio.server()
    driver_pb2_grpc.add_DriverServicer_to_server(RedisDriver(), server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    print(f"127.0.0.1:{port}", flush=True)
    await asyncio.to_thread(sys.stdin.read)
    await server.stop(None)


if __name__ == "__main__":
    asyncio.run(main())
