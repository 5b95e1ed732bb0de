"""Keeps the cluster from stalling or ending the main loop of the command `celery worker`.

That loop also handles signals, time limits and remote control, and any exception ends it.
"""

import mmap
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from celery import signals
from celery._state import get_current_worker_task
from celery.worker.state import maybe_shutdown

from .._clock import now
from .._deadlines import deadline
from .._tasks import log
from ..errors import Error, SessionLost, Unavailable

CONNECTION_ERRORS = (Unavailable, SessionLost)
# How long the loop waits for the result backend.
PATIENCE = 4.0


class _Worker:
    def __init__(self) -> None:
        self.thread = os.getpid(), threading.get_ident()
        self.is_ready = False
        self.reads_fail_until = 0.0
        # Shared with the processes of the pool, which get no signal at a warm shutdown.
        self.stop_flag = mmap.mmap(-1, 1)


_worker: _Worker | None = None


def is_current() -> bool:
    """Whether the caller is the main loop, and not a task that the solo pool runs there."""
    return _current() is not None


def is_in_worker() -> bool:
    """Whether the caller is any part of a worker, unlike a web request."""
    return _worker is not None or get_current_worker_task() is not None


def is_stopping() -> bool:
    """Whether this process belongs to a worker that a signal has told to stop."""
    return bool(_worker and _worker.stop_flag[0])


@contextmanager
def stoppable() -> Iterator[None]:
    """For calls that kombu repeats without a limit, and without looking for a shutdown."""
    try:
        yield
    except CONNECTION_ERRORS:
        if is_current():
            maybe_shutdown()
        raise


@contextmanager
def reconnecting() -> Iterator[None]:
    """Makes a worker that has once been ready connect again, whatever the cluster's error."""
    try:
        yield
    except Error as error:
        if _would_end_worker(error):
            raise Unavailable(str(error), error.reason) from error
        raise


@contextmanager
def tolerating(action: str) -> Iterator[None]:
    """Makes a worker that has once been ready log the cluster's refusal, and go on."""
    try:
        yield
    except Error as error:
        if not _would_end_worker(error):
            raise
        log.error("failed to %s: %s", action, error)


@contextmanager
def reading() -> Iterator[None]:
    """Limits the wait. After a timeout reads fail at once, since one revocation makes many."""
    if (worker := _current()) is None:
        yield
        return
    if now() < worker.reads_fail_until:
        raise Unavailable("the previous read has just timed out")
    try:
        with deadline(PATIENCE):
            yield
    except Unavailable:
        worker.reads_fail_until = now() + PATIENCE
        raise


def _current() -> _Worker | None:
    is_its_thread = _worker and _worker.thread == (os.getpid(), threading.get_ident())
    return _worker if is_its_thread and get_current_worker_task() is None else None


def _would_end_worker(error: Error) -> bool:
    """An error at the start should, since the settings are probably wrong."""
    worker = _current()
    return bool(worker and worker.is_ready) and not isinstance(error, CONNECTION_ERRORS)


@signals.celeryd_after_setup.connect
def _on_setup(**_: object) -> None:
    global _worker
    _worker = _Worker()


@signals.worker_ready.connect
def _on_ready(**_: object) -> None:
    global _worker
    # With another broker, this module is imported only when Celery first needs the backend.
    _worker = _worker or _Worker()
    _worker.is_ready = True


@signals.worker_shutting_down.connect
def _on_shutdown(**_: object) -> None:
    if _worker:
        _worker.stop_flag[0] = 1
