"""Background tasks, interruptible scopes and backoff."""

import asyncio
import logging
import math
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from contextvars import Context
from typing import Any, Protocol, TypeVar

from ._clock import sleep
from .errors import Error

T = TypeVar("T")
log = logging.getLogger("conclave")

# Events of other threads and processes cannot be awaited.
STOP_POLL = 0.05
# Python handles signals on the main thread, and does not wake it for one that went to another.
SIGNAL_POLL = 0.2
RETRY_PAUSE = 1.0


class Stop(Protocol):
    """An event of `threading`, `multiprocessing` or `asyncio`."""

    def is_set(self) -> bool: ...


class Tasks:
    """Keeps tasks alive until they end, also if nobody waits for them."""

    def __init__(self) -> None:
        self.running: set[asyncio.Task[Any]] = set()

    def spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        # It may outlive the caller, whose context it must not keep in memory.
        task = asyncio.create_task(work, context=Context())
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

    def enter(self, limit: float | None = None) -> "_Scope":
        """The block is also interrupted after `limit` seconds."""
        return _Scope(self.open, asyncio.timeout(limit))

    def interrupt(self, after: float = 0) -> None:
        when = asyncio.get_running_loop().time() + after
        while self.open:
            if not (scope := self.open.pop()).expired():
                scope.reschedule(when)


class _Scope:
    """A class, since each call enters one and a generator costs several times as much."""

    def __init__(self, scopes: set[asyncio.Timeout], timeout: asyncio.Timeout) -> None:
        self._scopes, self._timeout = scopes, timeout

    async def __aenter__(self) -> None:
        self._scopes.add(await self._timeout.__aenter__())

    async def __aexit__(self, *exception: Any) -> None:
        self._scopes.discard(self._timeout)
        try:
            await self._timeout.__aexit__(*exception)
        except TimeoutError:
            raise Interrupted from None


@asynccontextmanager
async def until(signal: Callable[[], Awaitable[object]]) -> AsyncIterator[None]:
    """Interrupts the block when `signal` returns or fails."""
    scopes = Scopes()

    async def watch() -> None:
        with suppress(Error):
            await signal()
        scopes.interrupt()

    watcher = asyncio.create_task(watch())
    try:
        async with scopes.enter():
            yield
    finally:
        watcher.cancel()


class Backoff:
    """Pauses that double up to half a second, with jitter."""

    def __init__(self) -> None:
        self._limit = 0.01

    async def pause(self) -> None:
        await sleep(random.uniform(self._limit / 2, self._limit))
        self._limit = min(self._limit * 2, 0.5)


async def wait_for(event: asyncio.Event, timeout: float | None) -> bool:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            await event.wait()
    return event.is_set()


async def acquire(semaphore: asyncio.Semaphore, timeout: float) -> bool:
    if timeout == math.inf or not semaphore.locked():
        return await semaphore.acquire()
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            return await semaphore.acquire()
    return False


def warn_soon(message: str, *arguments: object) -> None:
    """Logs in the loop's next turn, so that a log handler's exception cannot reach the caller."""
    asyncio.get_running_loop().call_soon(log.warning, message, *arguments)


class Warnings:
    """Logs each message once, whatever its arguments. Used on the engine's loop."""

    def __init__(self) -> None:
        self._logged: set[str] = set()

    def once(self, message: str, *arguments: object) -> None:
        if message not in self._logged:
            self._logged.add(message)
            warn_soon(message, *arguments)
