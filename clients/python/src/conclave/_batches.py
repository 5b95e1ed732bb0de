"""Combines concurrent calls, since a request costs far more than an item in it."""

import asyncio
from collections.abc import Awaitable, Callable
from weakref import WeakValueDictionary

from ._tasks import Tasks
from ._wire import Json
from .errors import Error, SessionLost

# Together below 1.25 MiB, beyond which the server refuses jobs and silently drops results.
ITEMS_MAX, ITEM_BYTES_MAX = 128, 8192


class Batches:
    """Sends an item at once, or else with those that gather during its queue's previous request."""

    def __init__(self, ask: Callable[[list[Json]], Awaitable[Json]], *, idempotent: bool) -> None:
        self._ask, self._idempotent, self._tasks = ask, idempotent, Tasks()
        self._open: dict[str, tuple[list[Json], asyncio.Task[Json]]] = {}
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def ask(self, queue: str, item: Json) -> tuple[Json, int]:
        """Returns the response and the index of the item, which is sent even if cancelled."""
        if len(repr(item)) <= ITEM_BYTES_MAX:
            if queue not in self._open or len(self._open[queue][0]) == ITEMS_MAX:
                items: list[Json] = []
                self._open[queue] = items, self._tasks.spawn(self._send(queue, items))
            items, sending = self._open[queue]
            items.append(item)
            index = len(items) - 1
            try:
                return await asyncio.shield(sending), index
            except Exception as error:
                applied = isinstance(error, Error) and error.may_have_applied
                is_unsafe = applied and not self._idempotent
                if len(items) == 1 or is_unsafe or isinstance(error, SessionLost):
                    raise
        # The item is large, or its batch failed, perhaps because of another item.
        return await self._ask([item]), 0

    async def _send(self, queue: str, items: list[Json]) -> Json:
        async with self._turns.setdefault(queue, asyncio.Lock()):
            if self._open[queue][0] is items:
                del self._open[queue]
            return await self._ask(items)
