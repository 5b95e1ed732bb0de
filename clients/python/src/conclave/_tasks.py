"""Background tasks, interruptible scopes and backoff."""

import asyncio
import logging
import random
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import Any, TypeVar

from .errors import Error

T = TypeVar("T")
log = logging.getLogger("conclave")


class Tasks:
    """Keeps tasks alive until they end, also if nobody waits for them."""

    def __init__(self) -> None:
        self.running: set[asyncio.Task[Any]] = set()

    def spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.create_task(work)
        self.running.add(task)
        task.add_done_callback(self._ended)
        return task

    def cancel(self) -> None:
        for task in self.running:
            task.cancel()

    async def join(self, timeout: float | None = None) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                while self.running:
                    await asyncio.wait(self.running)

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self.running.discard(task)
        if not task.cancelled() and (error := task.exception()):
            level = logging.DEBUG if isinstance(error, Error) else logging.ERROR
            log.log(level, "a background task failed", exc_info=error)


class Interrupted(TimeoutError):
    """Raised by a block that `Scopes.interrupt` has ended."""


class Scopes:
    """Blocks of code that can be interrupted together."""

    def __init__(self) -> None:
        self.open: set[asyncio.Timeout] = set()

    @asynccontextmanager
    async def enter(self) -> AsyncIterator[None]:
        scope = asyncio.timeout(None)
        try:
            async with scope:
                self.open.add(scope)
                yield
        except TimeoutError:
            if scope.expired():
                raise Interrupted from None
            raise
        finally:
            self.open.discard(scope)

    def interrupt(self, after: float = 0) -> None:
        when = asyncio.get_running_loop().time() + after
        while self.open:
            self.open.pop().reschedule(when)


class Backoff:
    """Pauses that double up to half a second, with jitter."""

    def __init__(self) -> None:
        self._limit = 0.01

    async def pause(self) -> None:
        await asyncio.sleep(random.uniform(self._limit / 2, self._limit))
        self._limit = min(self._limit * 2, 0.5)


async def wait_for(event: asyncio.Event, timeout: float | None) -> bool:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            await event.wait()
    return event.is_set()
