"""Runs copies of this program as child processes, and restarts those that crash.

They are started afresh, since a fork would share the application's connections and threads.
"""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Protocol

from ._clock import now
from ._tasks import RETRY_PAUSE, STOP_POLL, log

_PARENT = "CONCLAVE_WORKER_PARENT"


class Signals(Protocol):
    def is_set(self) -> bool: ...

    def is_hurried(self) -> bool: ...


def parent() -> int | None:
    """The ID of the supervising process, if there is one. This process's children do not see it."""
    text = os.environ.pop(_PARENT, "")
    return int(text) if text.isdecimal() else None


def supervise(
    count: int, signals: Signals, drain: bool, is_fatal: Callable[[int, bool], bool]
) -> int:
    """Returns the exit code once all children have ended.

    `is_fatal` gets a child's exit code, and whether to retry a failed start. A fatal code stops
    the others, and is the result. With `drain`, children that exit with 0 or 1 are done.
    """
    children, result, has_failed = [_Child() for _ in range(count)], 0, False
    while children:
        is_stopping = has_failed or signals.is_set()
        for child in list(children):
            if (code := child.poll()) is None:
                if is_stopping:
                    child.tell(signal.SIGQUIT if signals.is_hurried() else signal.SIGTERM)
            elif is_fatal(code, child.is_replacement and not drain):
                children.remove(child)
                result, has_failed = code, True
            elif is_stopping or (drain and code in (0, 1)):
                children.remove(child)
                result = result or int(code == 1 and drain)
            else:
                child.restart(code)
        time.sleep(STOP_POLL)
    return result


class _Child:
    _process: subprocess.Popen[bytes]
    _told: signal.Signals | None

    def __init__(self) -> None:
        self.is_replacement = False
        self._start()

    def poll(self) -> int | None:
        return self._process.poll()

    def tell(self, number: signal.Signals) -> None:
        if self._told != number:
            self._told = number
            self._process.send_signal(number)

    def restart(self, code: int) -> None:
        """Does nothing until the process is a second old, so that a crash loop stays slow."""
        if now() >= self._started + RETRY_PAUSE:
            how = f"was ended by signal {-code}" if code < 0 else f"exited with {code}"
            log.warning("worker process %d %s; starting another", self._process.pid, how)
            self.is_replacement = True
            self._start()

    def _start(self) -> None:
        self._started = now()
        self._told = None
        self._process = subprocess.Popen(
            [sys.executable, *sys.orig_argv[1:]],
            stdin=subprocess.DEVNULL,
            env=os.environ | {_PARENT: str(os.getpid())},
        )
