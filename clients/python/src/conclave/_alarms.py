"""Wakes a crowd of threads a few at a time.

A thread that waits for the GIL polls it every 5 ms. Thousands that wake together, by an event or by
their own timeouts, leave no CPU time for its holder, and so stop the renewals for many seconds.
"""

import heapq
import itertools
import os
import threading
from contextlib import suppress
from queue import Empty, SimpleQueue

from ._clock import now

WAKING_MAX = 16


class Alarm:
    """Ends one wait of one thread, at the earliest time that is set."""

    def __init__(self, clock: "AlarmClock") -> None:
        self._clock, self._has_rung = clock, False
        self._pending = threading.Lock()
        self._pending.acquire()

    def set(self, time: float = 0) -> None:
        self._clock.requests.put((time, self))

    def wait(self) -> None:
        try:
            self._pending.acquire()
        finally:
            self._clock.permits.put(None)

    def ring(self) -> None:
        if not self._has_rung:
            self._has_rung = True
            self._clock.permits.get()
            self._pending.release()


class AlarmClock:
    """A thread that rings alarms. A woken thread has one of its permits until it gets the GIL."""

    def __init__(self) -> None:
        self.requests: SimpleQueue[tuple[float, Alarm]] = SimpleQueue()
        self.permits: SimpleQueue[None] = SimpleQueue()
        self.is_running = False
        for _ in range(WAKING_MAX):
            self.permits.put(None)

    def run(self) -> None:
        alarms: list[tuple[float, int, Alarm]] = []
        self.is_running = True
        for order in itertools.count():
            timeout = max(alarms[0][0] - now(), 0) if alarms else None
            with suppress(Empty):
                time, alarm = self.requests.get(timeout=timeout)
                heapq.heappush(alarms, (time, order, alarm))
            if alarms[0][0] <= now():
                heapq.heappop(alarms)[2].ring()


# By process, since a fork copies no threads.
_clocks: dict[int, AlarmClock] = {}


def new_alarm() -> Alarm | None:
    """None unless the clock runs. The first call starts it, if the process can have a thread."""
    if (pid := os.getpid()) not in _clocks and _clocks.setdefault(pid, new := AlarmClock()) is new:
        with suppress(RuntimeError):
            threading.Thread(target=new.run, name="conclave-alarms", daemon=True).start()
    return Alarm(_clocks[pid]) if _clocks[pid].is_running else None
