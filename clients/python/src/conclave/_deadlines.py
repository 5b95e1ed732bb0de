"""Deadlines for the calls of a block of code."""

import math
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar

from . import _wire
from ._clock import now
from ._wire import Seconds, millis

current_deadline = ContextVar("conclave.deadline", default=math.inf)


@contextmanager
def deadline(seconds: Seconds) -> Iterator[None]:
    """Makes calls in this block raise `DeadlineExceeded` once `seconds` have passed.

    It holds without a server, and applies to this thread or task and the tasks that it starts. A
    call ends as if it were interrupted: waits are withdrawn, and releases continue in the
    background. `Queue.work`, `Election.lead` and `Slots.serve` ignore it.

    After a put, the error's `may_have_applied` says whether the job may exist. If it is False, the
    job is not enqueued, and never will be.
    """
    millis(seconds, "deadline: seconds")
    with _until(min(now() + _wire.seconds(seconds), current_deadline.get())):
        yield


def no_deadline() -> AbstractContextManager[None]:
    return _until(math.inf)


@contextmanager
def _until(time: float) -> Iterator[None]:
    # Not `reset`, since frameworks may end a block in another context than the one that began it.
    previous = current_deadline.get()
    current_deadline.set(time)
    try:
        yield
    finally:
        current_deadline.set(previous)
