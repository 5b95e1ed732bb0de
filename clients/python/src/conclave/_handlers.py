"""Runs a worker's handler, in threads or in the tasks of the caller's event loop.

Only an `Outcome` reaches the engine. An exception would keep the handler's variables alive, and
some kinds would stop the engine's loop.
"""

import asyncio
import contextvars
import inspect
import json
import signal
import traceback
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import NamedTuple, Protocol

from . import _spans
from ._blocks import entered
from ._error_text import explain
from ._jobs import GivenBack, Job, Snooze
from ._lost_blocks import unexcused_blocks
from ._stopped_waits import Handling, Stopped
from ._task_format import UnknownName, unknown_delay
from ._tasks import log
from ._threads import Callback, Threads
from .errors import Permanent


class Outcome(NamedTuple):
    """How a handler ended, which it may also return. `result` is None if it was dropped."""

    result: bytes | None = b""
    error: str | None = None
    is_permanent: bool = False
    snooze: float | None = None
    retry_delay: float | None = None
    snoozes_group: bool = False


CANCELLED = Outcome(error="the handler was cancelled")
Report = Callable[[Outcome], object]
# A handler may outlive its worker, and loops refer to their tasks only weakly.
_alive: set[asyncio.Task[None]] = set()


class Handlers(Protocol):
    """Called on the engine's loop."""

    def start(self, job: Job, report: Report) -> None:
        """Calls `report` once, from any thread. Raises `RuntimeError` if it cannot start."""

    def interrupt(self, job: Job) -> None:
        """Cancels the handler, if that is possible and has not been done."""

    def close(self) -> None:
        """No more handlers will start."""


# Decides where a blocking handler runs. A worker uses `ThreadHandlers`.
BlockingHandlers = Callable[[Callable[[Job], object]], Handlers]


def check_handler(handler: object) -> None:
    if not callable(handler):
        raise TypeError("the handler must be a function")
    if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
        raise TypeError("the handler must not be a generator, since calling one runs nothing")


def check_ran(result: object) -> None:
    """Detects a generator or coroutine function behind a wrapper."""
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("the handler returned a coroutine; await it, with conclave.aio")
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError("the handler returned a generator, which nothing runs")


class ThreadHandlers:
    """Like async handlers, these are inside the blocks in which this was created."""

    def __init__(self, handler: Callable[[Job], object]) -> None:
        self._handler, self._threads = handler, Threads("conclave-worker")
        self._outcomes, self._blocks = _Outcomes(), unexcused_blocks()

    def start(self, job: Job, report: Report) -> None:
        def run() -> Callback:
            entered.set(self._blocks)
            try:
                with _spans.tracing.attempt(job), Handling(job):
                    outcome = self._outcomes.returned(job, _call(self._handler, job))
            except BaseException as error:
                outcome = self._outcomes.raised(job, error)
            return lambda: report(outcome)

        self._threads.submit(run)

    def interrupt(self, job: Job) -> None:
        pass

    def close(self) -> None:
        self._threads.shutdown()


class TaskHandlers:
    """Handlers run on the loop, and in a copy of the context, in which this was created."""

    def __init__(self, handler: Callable[[Job], Awaitable[object]]) -> None:
        self._handler, self._loop = handler, asyncio.get_running_loop()
        self._context, self._outcomes = contextvars.copy_context(), _Outcomes()
        self._tasks: dict[Job, asyncio.Task[None]] = {}
        self._interrupted: set[Job] = set()

    def start(self, job: Job, report: Report) -> None:
        self._loop.call_soon_threadsafe(self._spawn, job, report, context=self._context)

    def interrupt(self, job: Job) -> None:
        # The loop may be closed.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._cancel, job)

    def close(self) -> None:
        pass

    async def cancel_all(self, timeout: float) -> None:
        """Runs on the handlers' loop."""
        for job in self._tasks:
            self._cancel(job)
        if self._tasks:
            await asyncio.wait(self._tasks.values(), timeout=timeout)

    def _spawn(self, job: Job, report: Report) -> None:
        outcome = CANCELLED

        async def run() -> None:
            nonlocal outcome
            try:
                with _spans.tracing.attempt(job), Handling(job, self._loop):
                    outcome = self._outcomes.returned(job, await _acall(self._handler, job))
            except (asyncio.CancelledError, GeneratorExit):
                raise
            except BaseException as error:
                outcome = self._outcomes.raised(job, error)
                if is_from_signal(error):
                    raise

        def finish(_: object) -> None:
            _alive.remove(self._tasks.pop(job))
            self._interrupted.discard(job)
            report(outcome)

        task = self._tasks[job] = self._loop.create_task(run())
        task.add_done_callback(finish)
        _alive.add(task)

    def _cancel(self, job: Job) -> None:
        # A second cancellation would interrupt the handler's cleanup.
        if job in self._tasks and job not in self._interrupted:
            self._interrupted.add(job)
            if self._tasks[job].cancel():
                # Any other cause has been noted already.
                job._note_stop("shutdown")


class MixedHandlers:
    """Runs each job in a task if `is_async`, which runs on the engine's loop, or else a thread."""

    def __init__(
        self, threads: Handlers, tasks: TaskHandlers, is_async: Callable[[Job], bool]
    ) -> None:
        self._threads, self._tasks, self._is_async = threads, tasks, is_async

    def start(self, job: Job, report: Report) -> None:
        (self._tasks if self._is_async(job) else self._threads).start(job, report)

    def interrupt(self, job: Job) -> None:
        self._tasks.interrupt(job)

    def close(self) -> None:
        self._threads.close()


def _call(handler: Callable[[Job], object], job: Job) -> object:
    """A snooze is no failure, so it must not leave the attempt's span as an exception."""
    try:
        return handler(job)
    except Snooze as snooze:
        return Outcome(snooze=snooze.delay, snoozes_group=snooze.group)


async def _acall(handler: Callable[[Job], Awaitable[object]], job: Job) -> object:
    try:
        return await handler(job)
    except Snooze as snooze:
        return Outcome(snooze=snooze.delay, snoozes_group=snooze.group)


class _Outcomes:
    def __init__(self) -> None:
        self._unencodable: set[type] = set()

    def returned(self, job: Job, result: object) -> Outcome:
        if result is None:
            return Outcome()
        if isinstance(result, Outcome):
            return result
        if isinstance(result, str):
            return Outcome(result.encode())
        if isinstance(result, bytes | bytearray | memoryview):
            return Outcome(bytes(result))
        check_ran(result)
        try:
            return Outcome(json.dumps(result, allow_nan=False).encode())
        except (TypeError, ValueError, RecursionError) as error:
            if type(result) not in self._unencodable:
                self._unencodable.add(type(result))
                log.warning("dropping results like that of %s: %s", repr(job), str(error))
            return Outcome(None)

    def raised(self, job: Job, error: BaseException) -> Outcome:
        if job._on_raised:
            job._on_raised(job, error)
        # A broken log handler must not keep the job claimed.
        with suppress(BaseException):
            if isinstance(error, Permanent):
                log.error("%s is dead: %r", repr(job), str(error), exc_info=error.__cause__)
            elif isinstance(error, UnknownName):
                log.warning("%s failed: %r", repr(job), str(error))
            elif not isinstance(error, GivenBack | Stopped):
                log.warning("%s failed", repr(job), exc_info=error)
        if isinstance(error, UnknownName):
            return Outcome(error=explain(error), retry_delay=unknown_delay(job.attempt))
        return Outcome(error=explain(error), is_permanent=isinstance(error, Permanent))


def is_from_signal(error: BaseException) -> bool:
    """Whether it is meant to end the program, and only happened to be raised in a handler."""
    if not isinstance(error, SystemExit):
        return isinstance(error, KeyboardInterrupt)
    handlers = [getattr(signal.getsignal(it), "__code__", None) for it in signal.valid_signals()]
    return any(frame.f_code in handlers for frame, _ in traceback.walk_tb(error.__traceback__))
