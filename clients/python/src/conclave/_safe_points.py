"""Safe points, which tell a store with versioned data what it may delete."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from ._engine import Link, Remote, brief, remote, writing
from ._pins import Pin, Transaction
from ._wire import Json, Seconds, invalid, millis


class SafePoint(Remote):
    """A timestamp below which nobody reads. It never goes back, nor passes a pin or a hold."""

    def __init__(self, link: Link, name: str) -> None:
        super().__init__(link)
        if not isinstance(name, str):
            raise TypeError(f"the name must be a str, not {type(name).__name__}")
        self.name = name

    @asynccontextmanager
    async def pin(self) -> AsyncIterator[int]:
        """Gives a block a fresh timestamp, which the safe point does not pass until the block ends.

        The end of the block raises `SessionLost` if the session was lost meanwhile, since reads may
        then have missed versions. Only a session's first block for a name costs a write.
        Read the versions below the timestamp, and call `check` before you commit.
        """
        transaction = Transaction()
        try:
            pin = await self._begin(transaction)
            yield transaction.start
            pin.check()
        finally:
            transaction.end()

    @remote
    async def check(self, start: int) -> None:
        """Asks the cluster whether the pin of the open block with this timestamp has held so far.

        Call it after the last read and before the commit. Raises `SessionLost` if the block's
        session has ended, as it does in a restore. It costs a round trip, but no write.
        """
        if (pin := self._engine.pinned.get((self.name, start))) is None:
            raise invalid(f"no open transaction of {self.name!r} has the start {start!r}")
        await pin.confirm()

    @brief
    @writing
    async def hold(self, id: str, *, at: int, ttl: Seconds) -> None:
        """Keeps the safe point from passing `at` for `ttl` seconds, even without this client.

        Repeat it to renew or move the hold. Fails with `TIMESTAMP_TOO_OLD` below the safe point.
        """
        if not isinstance(at, int):
            raise TypeError(f"`at` must be a timestamp, which is an int, not {type(at).__name__}")
        await self._execute("hold", {"id": id, "at": at, "ttl_ms": millis(ttl, "hold: ttl")})

    @brief
    @writing
    async def release(self, id: str) -> bool:
        """Ends a hold, and returns whether it existed."""
        return bool((await self._execute("release", {"id": id}))["released"])

    @brief
    @writing
    async def advance(self, *, keep: Seconds) -> int:
        """Raises the safe point to `keep` seconds ago, as far as pins and holds allow; returns it.

        Reads from there on must stay valid, so also keep each key's newest version below it.
        """
        if keep is None:
            # The cluster would take it for zero, and nothing can undo that.
            raise TypeError("`keep` must be a time, not None")
        response = await self._call("advance", {"keep_ms": millis(keep, "advance: keep")})
        return int(response["safe_point"])

    @brief
    async def get(self) -> int:
        """The safe point, which is 0 until it is first advanced. Linearizable."""
        return int((await self._call("show", {}))["info"]["safe_point"])

    @remote
    async def _begin(self, transaction: Transaction) -> Pin:
        session = await self._engine.session()
        if (pin := session.pins.get(self.name)) is None:
            pin = session.pins[self.name] = Pin(self._engine, session, self.name)
        await pin.begin(transaction)
        return pin

    async def _call(self, method: str, fields: Json) -> Json:
        transport = self._engine.transport
        return await transport.call(f"/v1/safe_point/{method}", {"name": self.name} | fields)

    async def _execute(self, method: str, fields: Json) -> Json:
        session = await self._engine.session()
        return await session.execute(f"/v1/safe_point/{method}", {"name": self.name} | fields)
