"""Logs the key that blocks a lock or an election.

An ordinary key under a lock's name blocks it, and a wait without a limit gets no error that could
say so. So while any wait for a name has lasted 5 seconds, the client asks once a minute.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from ._clock import sleep
from ._tasks import Tasks, log
from ._transport import Transport
from .errors import Error

ASK_AFTER, ASK_EVERY = 5.0, 60.0


class Obstacles:
    """Lives on the engine's loop."""

    def __init__(self, transport: Transport) -> None:
        self._transport, self._tasks = transport, Tasks()
        self._timers: dict[object, asyncio.TimerHandle] = {}
        self._recent: set[str] = set()
        # Waits for thousands of names must not crowd out other calls.
        self._turn = asyncio.Lock()

    @contextmanager
    def waiting_for(self, names: list[str]) -> Iterator[None]:
        wait = object()
        self._set_timer(wait, names)
        try:
            yield
        finally:
            self._timers.pop(wait).cancel()

    def _set_timer(self, wait: object, names: list[str]) -> None:
        loop = asyncio.get_running_loop()
        self._timers[wait] = loop.call_later(ASK_AFTER, self._on_timer, wait, names)

    def _on_timer(self, wait: object, names: list[str]) -> None:
        self._set_timer(wait, names)
        for name in set(names) - self._recent:
            self._recent.add(name)
            self._tasks.spawn(self._ask(name))

    async def _ask(self, name: str) -> None:
        with suppress(Error):
            async with self._turn:
                response = await self._transport.call("/v1/lock/check", {"name": name, "token": 0})
            if obstacle := response.get("obstacle"):
                log.warning("waiting for %r: %s", name, obstacle)
        await sleep(ASK_EVERY)
        self._recent.remove(name)
