"""A session's pin on a safe point, which covers all of its open transactions."""

import asyncio
from dataclasses import dataclass

from ._engine import Engine
from ._session import Session
from ._tasks import log, wait_for
from ._transport import RENEW
from .errors import Error

MOVE_INTERVAL = 10.0


@dataclass(slots=True)
class Transaction:
    start: int = 0
    """A lower bound, until the timestamp has arrived."""
    is_open: bool = True
    """Any thread may clear it, so that leaving a block waits for nothing."""
    pin: "Pin | None" = None
    """Set once it has begun."""

    def end(self) -> None:
        self.is_open = False
        if self.pin:
            self.pin.forget(self.start)


class Pin:
    """Lives on the engine's loop. Other threads may `check` and `forget`."""

    def __init__(self, engine: Engine, session: Session, name: str) -> None:
        self._engine, self._session, self._name = engine, session, name
        self._transactions: list[Transaction] = []
        self._creating: asyncio.Task[None] | None = None
        self._moving: asyncio.Task[None] | None = None
        # Checks share their connections with releases, so they take only half of those.
        self._checks = asyncio.Semaphore(max(engine.settings.max_calls // 4, 1))

    async def begin(self, transaction: Transaction) -> None:
        """Gives the transaction a timestamp that the pin does not pass while it is open."""
        self._creating = self._creating or self._engine.background.spawn(self._create())
        await asyncio.shield(self._creating)
        transaction.start = self._engine.timestamps.highest
        self._transactions.append(transaction)
        transaction.start = await self._engine.timestamps.next()
        self.check()
        transaction.pin = self._engine.pinned[self._name, transaction.start] = self
        if not transaction.is_open:
            # Its caller has left meanwhile.
            self.forget(transaction.start)

    def forget(self, start: int) -> None:
        self._engine.pinned.pop((self._name, start), None)

    async def confirm(self) -> None:
        """Like `check`, but asks the cluster. A renewal does that without a write."""
        async with self._checks:
            await self._session.retry(RENEW, lambda: {"session_id": self._session.id})

    def check(self) -> None:
        """Raises unless the pin has held so far. A forked child cannot know that."""
        self._engine.current()
        if self._session.loss:
            raise self._session.error(may_have_applied=False)

    async def _create(self) -> None:
        may_exist = True
        try:
            await self._send(0)
        except Error as error:
            self._creating, may_exist = None, error.may_have_applied
            raise
        finally:
            # A pin that stood still would block collection for the rest of the session.
            if may_exist and not self._moving:
                self._moving = self._engine.background.spawn(self._keep_moving())

    async def _keep_moving(self) -> None:
        while not await wait_for(self._session.ended, MOVE_INTERVAL):
            try:
                await self._move()
            except Error as error:
                if not self._session.loss:
                    log.warning("failed to move the pin of %r; retrying: %s", self._name, error)

    async def _move(self) -> None:
        self._transactions = [it for it in self._transactions if it.is_open]
        # In this order, since only a transaction that begins afterwards is sure to be above it.
        fresh = await self._engine.timestamps.next()
        await self._send(min([fresh, *(it.start for it in self._transactions)]))

    async def _send(self, at: int) -> None:
        body = {"name": self._name, "session_id": self._session.id, "at": at}
        await self._session.retry("/v1/safe_point/pin", lambda: body)
