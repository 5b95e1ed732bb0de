"""Callbacks on a loss. None runs on the engine's thread, where it could stop the renewals."""

import asyncio
import functools
import inspect
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context

from ._tasks import Tasks, log
from ._threads import Callback, Threads
from .errors import Loss

OnLost = Callable[[Loss], object]
_FAILED = "a callback on loss failed"
# Loops refer to their tasks only weakly.
_coroutines = Tasks()


class LossCallbacks:
    """The callbacks of one grant or session.

    Any thread may add one. Whichever thread removes it from the deque starts it, so it runs once
    without a lock, which a fork or a Ctrl-C could leave held.
    """

    def __init__(self) -> None:
        self._loss: Loss | None = None
        self._waiting: deque[OnLost] = deque()

    def add_blocking(self, callback: OnLost, current: Loss | None) -> None:
        """The callback gets a thread of its own, unless `current` says that it is due now."""
        _check(callback)
        if inspect.iscoroutinefunction(callback):
            raise TypeError("the callback must be a plain function; for async use conclave.aio")
        threads = Threads("conclave-on-lost")

        def run(loss: Loss) -> Callback:
            _call(callback, loss)
            return threads.shutdown

        if current:
            _call(callback, current)
        else:
            self._add(lambda loss: threads.submit(functools.partial(run, loss)))

    def add_async(self, callback: OnLost, current: Loss | None) -> None:
        """Like `add_blocking`, but the callback runs on the caller's event loop."""
        _check(callback)
        loop = asyncio.get_running_loop()

        def start(loss: Loss) -> None:
            if inspect.iscoroutine(result := callback(loss)):
                _coroutines.spawn(_finish(result))

        if current:
            _call(start, current)
        else:
            self._add(lambda loss: loop.call_soon_threadsafe(_call, start, loss, context=Context()))

    def notify(self, loss: Loss) -> None:
        """Starts the callbacks, also those that are added later. The first reason wins."""
        self._loss = loss = self._loss or loss
        with suppress(IndexError):
            while True:
                _start(self._waiting.popleft(), loss)

    def clear(self) -> None:
        self._waiting.clear()

    def _add(self, start: OnLost) -> None:
        self._waiting.append(start)
        if self._loss:
            self.notify(self._loss)


def _check(callback: object) -> None:
    is_generator = inspect.isgeneratorfunction(callback) or inspect.isasyncgenfunction(callback)
    if is_generator or not callable(callback):
        raise TypeError("the callback must be a function, and not a generator")


def _start(start: OnLost, loss: Loss) -> None:
    try:
        start(loss)
    except RuntimeError as error:
        # Its event loop is closed, or no thread can be started.
        log.warning("cannot run a callback on loss: %s", str(error))


def _call(callback: OnLost, loss: Loss) -> None:
    try:
        if inspect.iscoroutine(result := callback(loss)):
            result.close()
            raise TypeError("the callback returned a coroutine; for async use conclave.aio")
    except Exception:
        log.exception(_FAILED)


async def _finish(callback: Awaitable[object]) -> None:
    try:
        await callback
    except Exception:
        log.exception(_FAILED)
