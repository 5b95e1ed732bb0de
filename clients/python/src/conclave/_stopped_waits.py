"""Ends the waits of a handler when its job gets a stop reason.

A thread cannot be cancelled. If it went on waiting for a lock, it would begin its work long after
its job had ended, and perhaps beside the next attempt. So a wait in the context of a running
handler fails instead. An async handler's own waits are left to its cancellation.
"""

import asyncio
from collections.abc import Coroutine, Iterator
from contextlib import closing, contextmanager, suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, TypeVar

from ._tasks import Interrupted, Scopes
from .errors import ClaimLost

if TYPE_CHECKING:
    from ._jobs import Job

T = TypeVar("T")


class Stopped(ClaimLost):
    """Ends a wait whose job has a stop reason. That is no failure of the job."""


class Handling:
    """Encloses one run of a handler. `loop` is that of an async one."""

    def __init__(self, job: "Job", loop: asyncio.AbstractEventLoop | None = None) -> None:
        self.job: Job | None = job
        self.loop = loop

    def __enter__(self) -> None:
        _handling.set(self)

    def __exit__(self, *_: object) -> None:
        # A task that the handler has started keeps this in its context.
        self.job = None


_handling: ContextVar[Handling | None] = ContextVar("conclave.handling", default=None)


def leave_to_cancellation(caller: asyncio.AbstractEventLoop) -> None:
    """Runs in the copied context of a call that a task of this loop awaits."""
    if (handling := _handling.get()) and handling.loop is caller:
        _handling.set(None)


@contextmanager
def allowing_waits() -> Iterator[None]:
    previous = _handling.get()
    _handling.set(None)
    try:
        yield
    finally:
        _handling.set(previous)


def until_stopped(wait: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
    """Runs on an engine's loop, which need not be that of the job."""
    handling = _handling.get()
    return _until_stopped(handling, job, wait) if handling and (job := handling.job) else wait


async def _until_stopped(handling: Handling, job: "Job", wait: Coroutine[Any, Any, T]) -> T:
    scopes, loop = Scopes(), asyncio.get_running_loop()

    def interrupt() -> None:
        if handling.job:
            # The loop may be closed.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(scopes.interrupt)

    job._on_stop.add(interrupt)
    try:
        with closing(wait):
            if not job.stop_reason:
                async with scopes.enter():
                    return await wait
    except Interrupted:
        if not job.stop_reason:
            raise
    finally:
        job._on_stop.discard(interrupt)
    message = f"the wait ended, since job {job.number} was told to stop: {job.stop_reason}"
    raise Stopped(message, "STALE_CLAIMS")
