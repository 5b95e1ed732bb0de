"""Runs the function of a task, and tells it about its job."""

import asyncio
import inspect
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from .._clock import now
from .._handlers import BlockingHandlers, Handlers, MixedHandlers, Outcome, TaskHandlers, check_ran
from .._jobs import RESULT_BYTES_MAX, BatchOutcome, Job
from .._task_format import decode_call, unknown_task
from .._tasks import log
from .._wire import Seconds, millis, seconds
from ..errors import Permanent
from ._codec import Codec


class Snooze(Exception):
    """Raise it in a task to run again after `delay`, without using an attempt."""

    def __init__(self, delay: Seconds) -> None:
        super().__init__(delay)
        millis(delay, "Snooze: delay")
        self.delay = seconds(delay)


@dataclass(frozen=True)
class Context:
    """The job of a running task. `attempt` counts from 1. Inline, `number` is 0."""

    number: int
    attempt: int
    queue: str
    headers: Mapping[str, str]
    scheduled_for: datetime | None = None
    """The time for which a periodic task was due."""
    _job: Job | None = field(default=None, repr=False, compare=False)

    @property
    def cancelled(self) -> bool:
        """Whether the job was cancelled, timed out or lost its session. Makes no call."""
        return self._job is not None and self._job.cancelled

    @property
    def awaited(self) -> Mapping[str, BatchOutcome]:
        """The outcomes of the batches in `after`, as in `Job.awaited`. Inline, there are none."""
        return self._job.awaited if self._job else {}


_current = ContextVar[Context]("conclave.task")


def current() -> Context:
    """The job of the running task. Raises `LookupError` in a function that was called directly."""
    try:
        return _current.get()
    except LookupError:
        raise LookupError("no task is running; enqueue it, perhaps in `app.inline()`") from None


@contextmanager
def running(context: Context) -> Iterator[None]:
    token = _current.set(context)
    try:
        yield
    finally:
        _current.reset(token)


class Function:
    """A registered function."""

    def __init__(self, name: str, function: Callable[..., Any], strict: bool) -> None:
        self.name, self.function, self.codec = name, function, Codec(name, function, strict)
        self.is_async = inspect.iscoroutinefunction(function)

    def call(self, arguments: Mapping[str, object]) -> object:
        result = self.function(**arguments)
        # A plain decorator may hide a coroutine function.
        result = asyncio.run(result) if inspect.iscoroutine(result) else result
        check_ran(result)
        return result

    async def acall(self, arguments: Mapping[str, object]) -> object:
        """Only if `is_async`."""
        return await self.function(**arguments)


class Router:
    """Runs each job's function: plain ones in threads, and coroutines on the current loop."""

    def __init__(self, functions: Mapping[str, Function]) -> None:
        self._functions = functions

    def handlers(self, blocking: BlockingHandlers) -> Handlers:
        return MixedHandlers(blocking(self._run), TaskHandlers(self._arun), self._is_async)

    def _is_async(self, job: Job) -> bool:
        try:
            function = self._functions.get(decode_call(job.body).task)
        except Permanent:
            return False
        return function is not None and function.is_async

    def _run(self, job: Job) -> Outcome:
        (function, arguments), began = self._resolve(job), now()
        try:
            with running(_context(job)):
                return _done(function, job, function.call(arguments), began)
        except Snooze as snooze:
            return Outcome(snooze=snooze.delay)

    async def _arun(self, job: Job) -> Outcome:
        (function, arguments), began = self._resolve(job), now()
        try:
            # Each job has a context of its own, so nothing needs to be reset.
            _current.set(_context(job))
            return _done(function, job, await function.acall(arguments), began)
        except Snooze as snooze:
            return Outcome(snooze=snooze.delay)

    def _resolve(self, job: Job) -> tuple[Function, dict[str, object]]:
        call = decode_call(job.body)
        if (function := self._functions.get(call.task)) is None:
            raise unknown_task(call.task, self._functions, job.scheduled_for is not None)
        try:
            return function, function.codec.decode_arguments(call)
        except TypeError as error:
            raise Permanent(str(error)) from None


def _context(job: Job) -> Context:
    return Context(job.number, job.attempt, job.queue, job.headers, job.scheduled_for, job)


def _done(function: Function, job: Job, value: object, began: float) -> Outcome:
    """The work is done, so a result that cannot be stored must not cause another attempt."""
    log.info("task %s, job %d, returned after %.3f s", function.name, job.number, now() - began)
    try:
        if len(result := function.codec.encode_result(value)) <= RESULT_BYTES_MAX:
            return Outcome(result)
        cause = f"it has {len(result):,} bytes, but the limit is {RESULT_BYTES_MAX:,}"
    except TypeError as error:
        cause = str(error)
    log.warning("dropping the result of %s: %s", repr(job), cause)
    return Outcome(None)
