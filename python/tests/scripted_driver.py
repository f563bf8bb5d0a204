"""A driver for test_driver.py. An operation's body, a log's name or a session's user says what it does."""

import asyncio
import errno

import firedrill


class LibraryError(Exception):
    pass


class ReadOnly(LibraryError):
    pass


async def act(script):
    match script:
        case "reject":
            raise firedrill.Rejected("queue full")
        case "read-only":
            raise ReadOnly
        case "library":
            raise LibraryError("at 10.0.0.1")
        case "reset":
            raise ConnectionResetError
        case "hang":
            await asyncio.Event().wait()
        case "slow-to-cancel":
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.Event().wait()
        case "typo":
            misspelled()  # noqa: F821
        case "typo-in-callback":
            asyncio.get_running_loop().call_soon(lambda: misspelled())  # noqa: F821
            await asyncio.Event().wait()
        case "no-await":
            asyncio.sleep(0)
        case "no-file":
            raise FileNotFoundError("ca.pem")
        case "no-descriptors":
            raise LibraryError from OSError(errno.EMFILE, "Too many open files")


class Scripted(firedrill.Driver):
    errors = (LibraryError,)
    rejections = (ReadOnly,)
    registers = {}

    async def get(self, op):
        return self.registers.get(op.key)

    async def set(self, op):
        self.registers[op.key] = op.value

    async def compare_and_set(self, op):
        if matches := await self.get(op) == op.expected:
            await self.set(op)
        return matches

    async def start(self):
        self.published, self.notes = asyncio.Queue(), []

    async def set_up(self, logs, sessions):
        await act(sessions[0].user)

    async def request(self, op):
        pass

    async def put(self, op):
        await act(op.body.decode())
        self.published.put_nowait(op)
        return op.node.port

    async def read(self, log):
        await act(log)
        return enumerate(self.notes, start=1)

    async def consume(self, deliver):
        while True:
            op = await self.published.get()
            await act(op.log)
            await deliver(op.log, op.body)

    async def drain(self):
        return self.published.empty()

    async def status(self, node):
        return firedrill.Status("follower", term=3, in_sync=False, version=node.direct["admin"])

    async def connect(self, connection):
        try:
            await act(connection.session.user)
            connection.ready(asyncio.Queue())
            while (body := await connection.client.get()) != b"end":
                await act(body.decode())
                await connection.deliver(body, connection.session.user)
                self.notes.append(b"acknowledged " + body)
        finally:
            self.notes.append(b"closed")

    async def send(self, connection, op):
        await act(op.inbox)
        connection.client.put_nowait(op.body)


if __name__ == "__main__":
    Scripted().run()
