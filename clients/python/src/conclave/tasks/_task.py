"""A task as its callers see it."""

import asyncio
import copy
import functools
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, Self, TypeVar, Unpack, cast, overload

from .._blocking import JobRef as BlockingJobRef
from .._engine import run_blocking
from .._job_refs import JobRef
from .._jobs import JobOptions, NewJob, Submitted
from .._task_format import decode_call, may_call
from .._wire import Fence, Seconds, invalid
from ..errors import JobFailed
from ._context import Context, running
from ._keys import TaskKey
from ._running import Function

if TYPE_CHECKING:
    from ._app import App

P = ParamSpec("P")
R = TypeVar("R", covariant=True)
T = TypeVar("T")

_numbering = threading.Lock()


class TaskOptions(JobOptions, total=False):
    """The options of `Task.using`: those of a job, and these."""

    queue: str
    guard: Fence
    """Enqueuing fails with `LockLost` unless this lock is held."""


class Result(Generic[R]):
    """An enqueued task. `Task.result` recreates it from `number`, in any process.

    A job of another queue, or a call of another task, counts as gone.
    """

    def __init__(self, task: "Task[..., Any]", job: Submitted, inline: bytes | None = None) -> None:
        self.number = job.number
        """The job's number."""
        self.duplicate = job.duplicate
        """Whether a call of this task had the `key` already. This is then that job's result."""
        self._task, self._inline = task, inline

    def get(self, timeout: Seconds | None = None) -> R:
        """Waits for the return value, also through retries.

        Raises `WaitTimeout`, or `JobFailed` if the job is dead or cancelled, or if its result was
        too large, would not survive JSON or is not kept.
        """
        if self._inline is not None:
            return self._decode(self._inline)
        return self._decode(BlockingJobRef(self._job()).result(timeout))

    async def aget(self, timeout: Seconds | None = None) -> R:
        """`get` for asyncio."""
        if self._inline is not None:
            return self._decode(self._inline)
        return self._decode(await self._job().result(timeout))

    def cancel(self) -> bool:
        """Deletes the job and tells its worker, unless it is done. Returns whether it did."""
        return self._inline is None and BlockingJobRef(self._job()).cancel()

    async def acancel(self) -> bool:
        """`cancel` for asyncio."""
        return self._inline is None and await self._job().cancel()

    def __repr__(self) -> str:
        return f"<Result of task {self._task.name!r}, job {self.number}>"

    def _job(self) -> JobRef:
        queue = self._task._app.aclient.queue(self._task.queue)
        return JobRef(queue, self.number, functools.partial(may_call, self._task.name))

    def _decode(self, result: bytes) -> R:
        if not result:
            message = f"job {self.number} is done, but kept no result; give the task a keep_result"
            raise JobFailed(message, "RESULT_DROPPED")
        return cast(R, self._task._function.codec.decode_result(result))


class Task(Generic[P, R]):
    """A function that `App.task` has registered. Calling it runs it here, like any function."""

    def __init__(self, app: "App", function: Function, queue: str, options: JobOptions) -> None:
        functools.update_wrapper(self, function.function)
        self.name, self.queue = function.name, queue
        self._app, self._function, self._options = app, function, options
        self._guard: Fence | None = None
        if not queue:
            raise invalid(f"task {self.name!r}: the queue's name is empty")
        self._check_options()

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        self._function.check_runnable()
        return cast(Callable[P, R], self._function.function)(*args, **kwargs)

    def using(self, **options: Unpack[TaskOptions]) -> Self:
        """A copy with other options, such as `send.using(delay=60, key=user).enqueue(user)`."""
        twin = copy.copy(self)
        twin.queue = options.pop("queue", self.queue)
        twin._guard = options.pop("guard", self._guard)
        twin._options = self._options | cast(JobOptions, options)
        twin._check_options()
        return twin

    @overload
    def enqueue(
        self: "Task[P, Coroutine[Any, Any, T]]", /, *args: P.args, **kwargs: P.kwargs
    ) -> Result[T]: ...

    @overload
    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> Result[R]: ...

    def enqueue(self, /, *args: Any, **kwargs: Any) -> Result[Any]:
        """Enqueues a call exactly once. Raises `TypeError` if the arguments do not fit.

        Raises `InvalidArgument` if a job of another task has its `key`. With `replace`, it first
        searches the queue for that.
        """
        body = self._function.codec.encode_call(args, kwargs)
        if self._app._inline is None:
            return Result(self, self._submit(body))
        if not self._function.is_async:
            return self._run_inline(body)
        # This thread may already run a loop.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(self._run_inline, body).result()

    @overload
    async def aenqueue(
        self: "Task[P, Coroutine[Any, Any, T]]", /, *args: P.args, **kwargs: P.kwargs
    ) -> Result[T]: ...

    @overload
    async def aenqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> Result[R]: ...

    async def aenqueue(self, /, *args: Any, **kwargs: Any) -> Result[Any]:
        """`enqueue` for asyncio."""
        function, body = self._function, self._function.codec.encode_call(args, kwargs)
        if self._app._inline is None:
            return Result(self, await self._asubmit(body))
        if not function.is_async:
            return await asyncio.to_thread(self._run_inline, body)
        with running(self._inline_context()):
            value = await function.acall(function.codec.decode_arguments(decode_call(body)))
        return self._inline_result(value)

    def job(self, /, *args: P.args, **kwargs: P.kwargs) -> NewJob:
        """The job that `enqueue` would put, for `Client.put_jobs` to enqueue several atomically."""
        if self._guard is not None:
            raise TypeError("a guard applies to a whole call; pass it to put_jobs instead")
        return NewJob(self.queue, self._function.codec.encode_call(args, kwargs), **self._options)

    @overload
    def result(self: "Task[P, Coroutine[Any, Any, T]]", number: int) -> Result[T]: ...

    @overload
    def result(self, number: int) -> Result[R]: ...

    def result(self, number: int) -> Result[Any]:
        """The result of this task's job with this number, in this task's queue. Makes no call."""
        if (inline := self._app._inline) is None:
            return Result(self, Submitted(number, False))
        if not 1 <= number <= len(inline) or inline[number - 1][0] != self.name:
            raise JobFailed(f"job {number} has not run inline", "NOT_FOUND")
        return Result(self, Submitted(number, False), inline[number - 1][1])

    def __repr__(self) -> str:
        return f"<Task {self.name!r} in {self.queue!r}>"

    def _check_options(self) -> None:
        # A later `using` may bring the key that `keep_key` needs.
        NewJob(self.queue, b"", **JobOptions(key="later") | self._options)

    def _key(self) -> TaskKey | None:
        key = self._options.get("key")
        return TaskKey(self._app.aclient.queue(self.queue), self.name, key) if key else None

    def _submit(self, body: bytes) -> Submitted:
        key, replaces = self._key(), self._options.get("replace")
        if key and replaces:
            run_blocking(TaskKey.check_before_replace, key)
        job = self._app.client.queue(self.queue).submit(body, guard=self._guard, **self._options)
        if key and job.duplicate and not replaces:
            run_blocking(TaskKey.check_duplicate, key, job.number)
        return job

    async def _asubmit(self, body: bytes) -> Submitted:
        queue = self._app.aclient.queue(self.queue)
        key, replaces = self._key(), self._options.get("replace")
        if key and replaces:
            await key.check_before_replace()
        job = await queue.submit(body, guard=self._guard, **self._options)
        if key and job.duplicate and not replaces:
            await key.check_duplicate(job.number)
        return job

    def _run_inline(self, body: bytes) -> Result[Any]:
        codec = self._function.codec
        with running(self._inline_context()):
            value = self._function.call(codec.decode_arguments(decode_call(body)))
        return self._inline_result(value)

    def _inline_result(self, value: object) -> Result[Any]:
        result, results = self._function.codec.encode_result(value), self._app._inline
        with _numbering:
            results = [] if results is None else results
            results.append((self.name, result))
            return Result(self, Submitted(len(results), False), result)

    def _inline_context(self) -> Context:
        # Rejects the options that a put would not send.
        NewJob(self.queue, b"", **self._options)
        return Context(
            number=0,
            attempt=1,
            queue=self.queue,
            headers=dict(self._options.get("headers", {})),
            group=self._options.get("group") or "",
            key=self._options.get("key") or "",
            last_attempt=True,
            enqueued_at=datetime.now(UTC),
        )
