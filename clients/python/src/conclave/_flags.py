"""An event that threads can wait for, too."""

import asyncio
import math
import threading
from contextlib import suppress

from ._clock import now
from ._tasks import SIGNAL_POLL
from ._threads import Callback, from_any_thread


class Flag(asyncio.Event):
    """Set on the engine's loop, which waiting threads do not burden: there may be thousands."""

    def __init__(self) -> None:
        super().__init__()
        self._threads: set[Callback] = set()

    def set(self) -> None:
        super().set()
        # A thread may leave at any time.
        with suppress(KeyError):
            while self._threads:
                self._threads.pop()()

    def wait_blocking(self, timeout: float | None) -> None:
        end = math.inf if timeout is None else now() + timeout
        is_main = threading.current_thread() is threading.main_thread()
        longest = SIGNAL_POLL if is_main else 3600
        pending = threading.Lock()
        pending.acquire()
        wake = from_any_thread(pending.release)
        try:
            self._threads.add(wake)
            while not self.is_set() and (left := end - now()) > 0:
                pending.acquire(timeout=min(left, longest))
        finally:
            self._threads.discard(wake)
