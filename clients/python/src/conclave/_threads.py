"""A thread pool that keeps working after the main thread has ended."""

import functools
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from queue import SimpleQueue
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")


class Threads(ThreadPoolExecutor):
    """Starts a thread whenever none is idle.

    The standard pool refuses work once the main thread has ended, although other threads and exit
    handlers still run. It is the base class only because asyncio requires that.
    """

    def __init__(self, name: str) -> None:
        super().__init__()
        self._name = name
        self._calls: SimpleQueue[tuple[Future[Any], Callable[[], object]] | None] = SimpleQueue()
        self._idle = threading.Semaphore(0)

    def submit(self, call: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        if not self._idle.acquire(blocking=False):
            threading.Thread(target=self._serve, name=self._name, daemon=True).start()
        future: Future[T] = Future()
        self._calls.put((future, functools.partial(call, *args, **kwargs)))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Ends the threads after the calls submitted so far. Never waits."""
        self._calls.put(None)

    def _serve(self) -> None:
        while submitted := self._calls.get():
            report = _run(*submitted)
            # Idle first, so that a call that the report triggers reuses this thread.
            self._idle.release()
            report()
        self._calls.put(None)


def _run(future: Future[Any], call: Callable[[], object]) -> Callable[[], None]:
    """Makes the call, and returns the function that reports its outcome."""
    if not future.set_running_or_notify_cancel():
        return lambda: None
    try:
        return functools.partial(future.set_result, call())
    except BaseException as error:
        return functools.partial(future.set_exception, error)
