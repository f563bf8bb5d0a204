"""`firedrill-driver-mongodb`: a replica set, through pymongo's own discovery, failover and retries.

See docs/systems/mongodb.md in the repository.
"""

import argparse
import asyncio
import contextlib
import time
from datetime import datetime, timedelta

import pymongo
from pymongo.errors import OperationFailure, PyMongoError
from pymongo.read_concern import ReadConcern

from .driver import Driver, Status

NAME = "firedrill"
NAMESPACE_EXISTS, NOT_YET_INITIALIZED = 48, 94
PRIMARY, SECONDARY = 1, 2
# Seconds for which a node's status is reused.
STATUS_TTL = 0.1
# Members learn each other's position from heartbeats, which are 2 s apart.
LAG_MAX = timedelta(seconds=5)
# Seconds until pymongo gives a status query up.
STATUS_TIMEOUT = 2


async def call(operation, timeout):
    """Awaits `operation` under pymongo's own timeout. Cancelling it instead can break a lock of the client."""
    with pymongo.timeout(timeout):
        task = asyncio.create_task(operation)
    # Its error is of no interest once the caller has left.
    task.add_done_callback(asyncio.Task.exception)
    await asyncio.wait([task])
    return task.result()


class MongoDriver(Driver):
    routes = idempotent = accepts_local_reads = general_purpose = True
    errors = (PyMongoError,)

    def __init__(self, w, election_timeout_ms):
        self.w, self.election_timeout_ms, self.statuses = w, election_timeout_ms, {}
        self.description = f"pymongo {pymongo.version} with w: {w}, and its own discovery and retryable writes"

    async def start(self):
        self.members = [f"{node.name}:{node.port}" for node in self.nodes.values()]
        self.client = pymongo.AsyncMongoClient(self.members, replicaSet=NAME, w=self.w)
        self.items = self.client[NAME].items
        self.registers = self.client[NAME].registers
        self.linearizable = self.registers.with_options(read_concern=ReadConcern("linearizable"))
        self.local = self.registers.with_options(read_preference=pymongo.ReadPreference.SECONDARY_PREFERRED)
        direct = {"directConnection": True, "serverSelectionTimeoutMS": 1000}
        self.admins = {name: pymongo.AsyncMongoClient(node.direct["client"], **direct).admin for name, node in self.nodes.items()}

    async def set_up(self, logs, sessions):
        first = next(iter(self.admins.values()))
        try:
            members = (await first.command("replSetGetStatus"))["members"]
        except OperationFailure as error:
            if error.code == NOT_YET_INITIALIZED:
                members = [{"_id": number, "host": host} for number, host in enumerate(self.members)]
                settings = {"electionTimeoutMillis": self.election_timeout_ms}
                await first.command("replSetInitiate", {"_id": NAME, "members": members, "settings": settings})
            raise
        if all(member["state"] != PRIMARY for member in members):
            # Otherwise the first election waits for the election timeout.
            await first.command("replSetStepUp")
        with pymongo.timeout(5):
            # The first write would create its collection, and hold up the load's other writes meanwhile.
            for collection in (self.items, self.registers):
                await self.client[NAME].command("create", collection.name, allowable_errors=[NAMESPACE_EXISTS])
            await self.write_marker(len(self.members))

    async def write_marker(self, w, session=None):
        markers = self.client[NAME].get_collection("markers", write_concern=pymongo.WriteConcern(w))
        await markers.insert_one({}, session=session)

    async def put(self, op):
        # A retry changes the document too, so that it waits for the write concern like the first attempt.
        attempts = {"$add": [{"$ifNull": ["$attempts", 0]}, 1]}
        fields = {"log": op.log, "body": op.body, "at": {"$ifNull": ["$at", "$$NOW"]}, "attempts": attempts}
        await call(self.items.update_one({"_id": f"{op.log}/{op.item:020}"}, [{"$set": fields}], upsert=True), op.timeout)

    async def get(self, op):
        found = await call((self.local if op.local else self.linearizable).find_one({"_id": op.key}), op.timeout)
        return found and found.get("value")

    async def set(self, op):
        await call(self.registers.update_one({"_id": op.key}, {"$set": {"value": op.value}}, upsert=True), op.timeout)

    async def compare_and_set(self, op):
        # A mismatch changes the document too. Otherwise a deposed primary could report one without a majority.
        fields = {"value": {"$cond": [{"$eq": ["$value", op.expected]}, op.value, "$value"]}, "attempt": op.value}
        before = await call(self.registers.find_one_and_update({"_id": op.key}, [{"$set": fields}], upsert=True), op.timeout)
        return bool(before) and before.get("value") == op.expected

    async def request(self, op):
        await call(self.write_marker(self.w), op.timeout)

    async def read(self, log):
        # After a majority has the marker, it has every earlier write that will survive.
        async with self.client.start_session(causal_consistency=True) as session:
            await self.write_marker("majority", session)
            found = self.items.with_options(read_concern=ReadConcern("majority")).find({"log": log}, session=session)
            # A former secondary's natural order is not the order of the writes.
            return sorted([(position(item), item["body"]) async for item in found])

    async def status(self, node):
        asked, status = self.statuses.get(node.name, (None, None))
        if asked is None or time.monotonic() - asked > STATUS_TTL:
            asked, status = time.monotonic(), Status("none")
            # A member without a configuration answers with an error.
            with contextlib.suppress(OperationFailure):
                status = parse_status(await call(self.admins[node.name].command("replSetGetStatus"), STATUS_TIMEOUT))
            self.statuses[node.name] = asked, status
        return status


def position(item):
    """Orders items by time and number. Unlike a count, it is the same in every read."""
    milliseconds = (item["at"] - datetime(1970, 1, 1)) // timedelta(milliseconds=1)
    return milliseconds << 20 | int(item["_id"][-20:]) % (1 << 20)


def parse_status(report):
    """Returns a member's `Status` from its answer to `replSetGetStatus`."""
    members = report["members"]
    primary = next((member for member in members if member["state"] == PRIMARY), None)

    def follows(member):
        return bool(primary) and member["state"] == SECONDARY and primary["optimeDate"] - member["optimeDate"] <= LAG_MAX

    if report["myState"] == PRIMARY:
        role, in_sync = "leader", all(follows(member) for member in members if member is not primary)
    else:
        role, in_sync = "follower", any(follows(member) for member in members if member.get("self"))
    return Status(role, term=max(report["term"], 0), in_sync=in_sync, delay_ms=round(STATUS_TTL * 1000))


def main():
    parser = argparse.ArgumentParser(prog="firedrill-driver-mongodb", description=__doc__.splitlines()[0])
    parser.add_argument("--w", default="majority", choices=["1", "majority"], help="the write concern")
    parser.add_argument("--election-timeout-ms", type=int, default=10_000, help="the replica set's electionTimeoutMillis")
    arguments = parser.parse_args()
    MongoDriver(1 if arguments.w == "1" else arguments.w, arguments.election_timeout_ms).run()
