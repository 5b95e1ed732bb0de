"""Stores the states that a worker's main loop reports, such as a timeout, in another thread."""

import atexit
import contextvars
import os
import queue
import threading
from collections.abc import Callable
from functools import cache, partial

from .._tasks import log
from . import _main_loop


def report(task_id: str, store: Callable[[], object]) -> object:
    """Calls `store`. The main loop waits for it only briefly, and gets no result or exception."""
    if not _main_loop.is_current():
        return store()
    _reporter(os.getpid()).submit(task_id, store)
    return None


class _Reporter:
    """One thread, so that a task's states keep their order."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._reports: queue.Queue[Callable[[], None]] = queue.Queue()
        self._latest = threading.Event()
        self._latest.set()
        threading.Thread(target=self._serve, name="conclave-reports", daemon=True).start()
        atexit.register(self._finish)

    def submit(self, task_id: str, store: Callable[[], object]) -> None:
        was_idle, self._latest = self._latest.is_set(), threading.Event()
        in_context = partial(contextvars.copy_context().run, store)
        self._reports.put(partial(_run, task_id, in_context, self._latest))
        if was_idle:
            self._latest.wait(_main_loop.PATIENCE)

    def _serve(self) -> None:
        while True:
            self._reports.get()()

    def _finish(self) -> None:
        if os.getpid() == self._pid and not self._latest.wait(_main_loop.PATIENCE):
            log.error("exiting without storing %d states of tasks", self._reports.qsize() + 1)


@cache
def _reporter(pid: int) -> _Reporter:
    return _Reporter(pid)


def _run(task_id: str, store: Callable[[], object], done: threading.Event) -> None:
    try:
        store()
    except BaseException:
        log.exception("failed to store the state of task %s", task_id)
    finally:
        done.set()
