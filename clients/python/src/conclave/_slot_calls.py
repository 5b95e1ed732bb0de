"""Runs the function for each slot, in a thread or in a task of the caller's event loop."""

import asyncio
import contextvars
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress

from ._blocks import inside
from ._cancellation import Cancellation
from ._handlers import check_ran, is_from_signal
from ._membership import Slot
from ._tasks import STOP_POLL, log
from ._threads import Callback, Threads
from .errors import LockLost, SessionLost


class ThreadCalls:
    def __init__(self, work: Callable[[Slot], object]) -> None:
        self._work, self._threads = work, Threads("conclave-slot")
        self._running: set[Slot] = set()

    def start(self, slot: Slot, ended: Callback) -> None:
        def run() -> None:
            try:
                with inside(slot):
                    _returned(slot, self._work(slot))
            except BaseException as error:
                _raised(slot, error)
            finally:
                self._running.remove(slot)
                ended()

        self._running.add(slot)
        try:
            self._threads.start(run)
        except RuntimeError:
            self._running.remove(slot)
            raise

    def interrupt(self, slot: Slot) -> None:
        pass

    def join(self) -> None:
        """Waits for the calls that outlive a closed client."""
        while self._running:
            time.sleep(STOP_POLL)


class TaskCalls:
    """Calls run on the loop, and in a copy of the context, in which this was created."""

    def __init__(self, work: Callable[[Slot], Awaitable[object]]) -> None:
        self._work, self._loop = work, asyncio.get_running_loop()
        self._context = contextvars.copy_context()
        self._running: dict[Slot, Cancellation] = {}
        self._is_closed = False

    def start(self, slot: Slot, ended: Callback) -> None:
        self._loop.call_soon_threadsafe(self._spawn, slot, ended, context=self._context)

    def interrupt(self, slot: Slot) -> None:
        # The loop may be closed.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._cancel, slot)

    async def close(self) -> None:
        """Cancels the calls, waits for them, and starts no more. Runs on their loop."""
        self._is_closed = True
        for slot in self._running:
            self._cancel(slot)
        if self._running:
            await asyncio.wait([it.task for it in self._running.values()])

    def _spawn(self, slot: Slot, ended: Callback) -> None:
        def finish(_: object) -> None:
            del self._running[slot]
            ended()

        if self._is_closed:
            ended()
        else:
            self._running[slot] = Cancellation(task := self._loop.create_task(self._run(slot)))
            task.add_done_callback(finish)

    async def _run(self, slot: Slot) -> None:
        try:
            with inside(slot, self._running[slot]):
                _returned(slot, await self._work(slot))
        except (asyncio.CancelledError, GeneratorExit):
            raise
        except BaseException as error:
            if is_from_signal(error):
                raise
            _raised(slot, error)

    def _cancel(self, slot: Slot) -> None:
        if cancellation := self._running.get(slot):
            cancellation.request()


def _returned(slot: Slot, result: object) -> None:
    check_ran(result)
    if not slot.stepping_down:
        log.warning("the work on %r returned before it was asked to step down", slot.name)


def _raised(slot: Slot, error: BaseException) -> None:
    if not (slot.lost and isinstance(error, LockLost | SessionLost)):
        log.warning("the work on %r failed", slot.name, exc_info=error)
