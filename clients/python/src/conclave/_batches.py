"""Combines concurrent calls, since a request costs far more than an item in it."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import NamedTuple
from weakref import WeakValueDictionary

from ._requests import Request, unapplied
from ._tasks import Tasks
from ._wire import Json
from .errors import Error, InvalidArgument, QueueFull, SessionLost

# Together below nginx's default of 1 MiB. Beyond 1.25 MiB the server refuses jobs and silently
# drops results.
ITEMS_MAX, ITEM_BYTES_MAX = 128, 8000


class _Batch(NamedTuple):
    items: list[Json]
    request: Request
    sending: asyncio.Task[Json]


class Batches:
    """Sends an item at once, or else with those that gather during its queue's previous request."""

    def __init__(self, execute: Callable[[list[Json], Request], Awaitable[Json]]) -> None:
        """`execute` keeps the request up to date, and reads the list again for each attempt."""
        self._execute, self._tasks = execute, Tasks()
        self._open: dict[str, _Batch] = {}
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def submit(self, queue: str, item: Json) -> tuple[Json, int]:
        """Returns the response and the index of the item.

        Cancelling drops the item, unless an attempt with it may have applied.
        """
        if is_small(item):
            items, request, sending = self._with_room(queue)
            items.append(item)
            try:
                return await asyncio.shield(sending), _index(items, item)
            except asyncio.CancelledError:
                if request.may_have_applied:
                    raise
                del items[_index(items, item)]
                if not items:
                    self._close(queue, items)
                    sending.cancel()
                raise unapplied() from None
            except Exception as error:
                if len(items) == 1 or not may_split(error):
                    raise
        # The item is large, or its batch failed, perhaps because of another item.
        return await self._execute([item], Request()), 0

    def _with_room(self, queue: str) -> _Batch:
        if queue not in self._open or len(self._open[queue].items) == ITEMS_MAX:
            items: list[Json] = []
            request = Request()
            sending = self._tasks.spawn(self._send(queue, items, request))
            self._open[queue] = _Batch(items, request, sending)
        return self._open[queue]

    async def _send(self, queue: str, items: list[Json], request: Request) -> Json:
        async with self._locks.setdefault(queue, asyncio.Lock()):
            self._close(queue, items)
            return await self._execute(items, request)

    def _close(self, queue: str, items: list[Json]) -> None:
        if queue in self._open and self._open[queue].items is items:
            del self._open[queue]


def is_small(item: Json) -> bool:
    """Whether an item may share a request."""
    # With escapes, since the limit is on bytes and a character may have several.
    return len(ascii(item)) <= ITEM_BYTES_MAX


def _index(items: list[Json], item: Json) -> int:
    """By identity, since jobs may be equal."""
    return list(map(id, items)).index(id(item))


def may_split(error: Exception) -> bool:
    """Whether the items of a failed batch can be sent again, each under a new request ID."""
    if not isinstance(error, Error):
        return True
    # A retry that is rejected for its content shows that no earlier attempt was applied. One
    # that is rejected for its size does not, since members and their proxies may differ.
    is_final = isinstance(error, InvalidArgument | QueueFull)
    is_final &= error.reason != "REQUEST_TOO_LARGE"
    return not isinstance(error, SessionLost) and (is_final or not error.may_have_applied)
