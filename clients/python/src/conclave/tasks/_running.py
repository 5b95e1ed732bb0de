"""Runs the function of a task."""

import asyncio
import inspect
from collections.abc import Callable, Mapping
from typing import Any

from .._clock import now
from .._handlers import BlockingHandlers, Handlers, MixedHandlers, Outcome, TaskHandlers, check_ran
from .._jobs import RESULT_BYTES_MAX, Job
from .._task_format import UnknownName, decode_call, unknown_task
from .._tasks import log
from ..errors import Permanent
from ._codec import Codec
from ._context import context_of, enter, running


class Function:
    """A registered function. One that `is_declared` only has the signature of a task."""

    def __init__(
        self, name: str, function: Callable[..., Any], strict: bool, is_declared: bool
    ) -> None:
        self.name, self.function, self.codec = name, function, Codec(name, function, strict)
        self.is_async = inspect.iscoroutinefunction(function)
        self.is_declared = is_declared

    def check_runnable(self) -> None:
        if self.is_declared:
            raise TypeError(f"task {self.name!r} is only declared here, so it cannot run here")

    def call(self, arguments: Mapping[str, object]) -> object:
        self.check_runnable()
        result = self.function(**arguments)
        # A plain decorator may hide a coroutine function.
        result = asyncio.run(result) if inspect.iscoroutine(result) else result
        check_ran(result)
        return result

    async def acall(self, arguments: Mapping[str, object]) -> object:
        """Only if `is_async`."""
        self.check_runnable()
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
        with running(context_of(job)):
            return _done(function, job, function.call(arguments), began)

    async def _arun(self, job: Job) -> Outcome:
        (function, arguments), began = self._resolve(job), now()
        enter(context_of(job))
        return _done(function, job, await function.acall(arguments), began)

    def _resolve(self, job: Job) -> tuple[Function, dict[str, object]]:
        call = decode_call(job.body)
        if (function := self._functions.get(call.task)) is None:
            raise unknown_task(call.task, self._functions, job.scheduled_for is not None)
        if (name := function.codec.unknown_argument(call)) is not None:
            raise UnknownName(f"task {call.task!r}: unknown argument {name[:200]!r}")
        try:
            return function, function.codec.decode_arguments(call)
        except TypeError as error:
            raise Permanent(str(error)) from None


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
