"""Streams of changes."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, Generic, Self, TypeVar

from ._engine import Engine, Resource, remote
from ._stopped_waits import until_stopped
from ._tasks import wait_for
from ._wire import Seconds, seconds
from .errors import Error, WaitTimeout

T = TypeVar("T")
Emit = Callable[[list[T]], Awaitable[None]]
BUFFERED_MAX = 1000


class _Buffer(Generic[T]):
    def __init__(self) -> None:
        self.items: deque[T] = deque()
        self.changed, self.drained = asyncio.Event(), asyncio.Event()

    async def emit(self, items: list[T]) -> None:
        """Adds all items, or none if it is interrupted."""
        while len(self.items) >= BUFFERED_MAX:
            self.drained.clear()
            await self.drained.wait()
        if items:
            self.items.extend(items)
            self.changed.set()


class Stream(Resource, Generic[T]):
    """An iterator for one consumer that continues across failovers, until it is closed."""

    def __init__(
        self, engine: Engine, produce: Callable[[Emit[T]], Coroutine[Any, Any, None]]
    ) -> None:
        super().__init__(engine)
        # The producer has no reference to the stream, so that dropping the stream can end it.
        buffer = self._buffer = _Buffer[T]()
        self._items = buffer.items
        self._producer = engine.background.spawn(produce(buffer.emit))
        self._producer.add_done_callback(lambda _: buffer.changed.set())

    async def next(self, timeout: Seconds | None = None) -> T:
        """Returns the next item, or raises `WaitTimeout`. An interrupted call loses nothing."""
        if not self._items:
            await self._fill(timeout)
        return self._items.popleft()

    async def close(self) -> None:
        """Ends the stream; iteration stops after the items that have already arrived."""
        self._stop()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        try:
            return await self.next()
        except Error as error:
            if error.reason == "STREAM_CLOSED":
                raise StopAsyncIteration from None
            raise

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._stop()

    def __del__(self) -> None:
        if not self._producer.done():
            self._stop()

    def _stop(self) -> None:
        with suppress(Error):
            self._engine.post(self._producer.cancel)

    def _abandon(self) -> None:
        self._producer.cancel()

    @remote
    async def _fill(self, timeout: Seconds | None) -> None:
        self._buffer.drained.set()
        if not self._items and not self._producer.done():
            self._buffer.changed.clear()
            change = wait_for(self._buffer.changed, seconds(timeout, "next: timeout"))
            if not await until_stopped(change):
                raise WaitTimeout("nothing changed in time", "WAIT_TIMED_OUT")
        if not self._items:
            error = None if self._producer.cancelled() else self._producer.exception()
            raise error or Error("the stream is closed", "STREAM_CLOSED")
