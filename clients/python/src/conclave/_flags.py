"""An event that threads can wait for, too."""

import asyncio
import math
import threading
from contextlib import suppress

from ._alarms import Alarm, new_alarm
from ._clock import now
from ._tasks import SIGNAL_POLL
from ._threads import Callback, active_gevent, from_any_thread

# So many threads may wake at once. Further ones wait for an `Alarm`.
CROWD = 64
_waiting: set[int] = set()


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
        is_crowded = not is_main and len(_waiting) >= CROWD and not active_gevent()
        try:
            _waiting.add(threading.get_ident())
            while not self.is_set() and (left := end - now()) > 0:
                left = min(left, SIGNAL_POLL if is_main else 3600)
                if is_crowded and (alarm := new_alarm()):
                    self._wait_in_crowd(alarm, left)
                else:
                    self._wait_alone(left)
        finally:
            _waiting.discard(threading.get_ident())

    def _wait_alone(self, timeout: float) -> None:
        pending = threading.Lock()
        pending.acquire()
        wake = from_any_thread(pending.release)
        try:
            self._threads.add(wake)
            if not self.is_set():
                pending.acquire(timeout=timeout)
        finally:
            self._threads.discard(wake)

    def _wait_in_crowd(self, alarm: Alarm, timeout: float) -> None:
        self._threads.add(alarm.set)
        alarm.set(0 if self.is_set() else now() + timeout)
        alarm.wait()
        self._threads.discard(alarm.set)
