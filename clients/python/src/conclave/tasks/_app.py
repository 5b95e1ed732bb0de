"""The registry of tasks, and their connection."""

import asyncio
import functools
import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, ParamSpec, TypeVar, Unpack, overload

from .. import aio
from .._app_links import app_client
from .._handlers import check_handler
from .._jobs import JobOptions
from .._serving import Workload, serve
from .._settings import Endpoints, Options
from .._task_format import KEEP_RESULT
from .._tasks import Stop, log
from .._wire import Seconds, invalid, seconds
from ..errors import Error, InvalidArgument, PermissionDenied
from ._running import Function, Router
from ._task import Task

P = ParamSpec("P")
R = TypeVar("R")

# A failing run blocks the later ones, for half a day with a queue's default.
PERIODIC_ATTEMPTS = 5


@dataclass(frozen=True)
class _Period:
    cron: str | None
    zone: str | None
    every: Seconds | None


class App:
    """A set of tasks. It connects at first use, with the arguments of `conclave.connect`.

    `queue` is required. It is for the tasks that name none, and no other application may use it.

    If JSON would change a part of an argument, such as a NaN, which arrives as None, enqueuing
    raises `TypeError`. Such a result is dropped. `strict=False`, here or for one task, allows both.
    """

    def __init__(
        self,
        endpoints: Endpoints = None,
        *,
        queue: str = "",
        strict: bool = True,
        **options: Unpack[Options],
    ) -> None:
        if not queue:
            raise TypeError(
                'an App needs a queue that no other application uses, as in App(queue="shop"); '
                'App(queue="tasks") keeps the jobs that were enqueued without one'
            )
        self.client = app_client(endpoints, options)
        """The app's client, for locks and everything else."""
        self.aclient: aio.Client = self.client._inner
        """The same client, for asyncio."""
        self._queue, self._strict = queue, strict
        self._tasks: dict[str, Task[..., Any]] = {}
        self._periods: dict[str, _Period] = {}
        # The names and results so far, while tasks run inline.
        self._inline: list[tuple[str, bytes]] | None = None

    @overload
    def task(self, function: Callable[P, R], /) -> Task[P, R]: ...

    @overload
    def task(
        self,
        /,
        *,
        name: str | None = None,
        queue: str | None = None,
        strict: bool | None = None,
        cron: str | None = None,
        zone: str | None = None,
        every: Seconds | None = None,
        **options: Unpack[JobOptions],
    ) -> Callable[[Callable[P, R]], Task[P, R]]: ...

    def task(self, function: Callable[..., Any] | None = None, /, **options: Any) -> Any:
        """Registers a plain or async function, by default under its own name without the module.

        With `cron` (in `zone`, or UTC) or `every`, it also runs periodically, once for all workers.
        A run is skipped while the previous one is unfinished, unless `key` is None. Runs have
        five attempts by default.
        """
        if function is None:
            return functools.partial(self._register, **options)
        return self._register(function, **options)

    @overload
    def declare(self, function: Callable[P, R], /) -> Task[P, R]: ...

    @overload
    def declare(
        self,
        /,
        *,
        name: str | None = None,
        queue: str | None = None,
        strict: bool | None = None,
        **options: Unpack[JobOptions],
    ) -> Callable[[Callable[P, R]], Task[P, R]]: ...

    def declare(self, function: Callable[..., Any] | None = None, /, **options: Any) -> Any:
        """Like `task`, for one that another program runs. The function only gives its signature.

        It can be enqueued, but neither this app's workers nor a direct call run it.
        """
        if function is None:
            return functools.partial(self.declare, **options)
        if options.keys() & {"cron", "zone", "every"}:
            raise TypeError("a declared task cannot be periodic; schedule it where it runs")
        return self._register(function, is_declared=True, **options)

    @contextmanager
    def inline(self) -> Iterator[None]:
        """For tests: in this block, in all threads, enqueuing runs the task without a server.

        Arguments and results still pass through JSON. Job options have no effect, and a task's
        exception reaches the caller of `enqueue`. Locks and other calls still need a server.
        """
        outer = self._inline
        self._inline = [] if outer is None else outer
        try:
            yield
        finally:
            self._inline = outer

    def work(
        self,
        queues: str | Sequence[str] | None = None,
        *,
        concurrency: int = 1,
        in_order: bool = False,
        drain: bool = False,
        stop: Stop | None = None,
        stop_timeout: Seconds | None = None,
    ) -> None:
        """Runs tasks in this process, like the worker command, until `stop` is set or Ctrl-C.

        With `drain`, it also returns once no job is ready or running, and installs no schedules.
        With `in_order`, earlier `queues` go first instead of taking turns; see `Client.work`.
        """
        asyncio.run(
            self.awork(
                queues,
                concurrency=concurrency,
                in_order=in_order,
                drain=drain,
                stop=stop,
                stop_timeout=stop_timeout,
            )
        )

    async def awork(
        self,
        queues: str | Sequence[str] | None = None,
        *,
        concurrency: int = 1,
        in_order: bool = False,
        drain: bool = False,
        stop: Stop | None = None,
        stop_timeout: Seconds | None = None,
    ) -> None:
        """`work` with async tasks on the current loop. Cancelling it is like setting `stop`."""
        if in_order and queues is None:
            raise invalid("in_order needs the queues, in their order")
        workload = self._workload([queues] if isinstance(queues, str) else queues)
        timeout = None if stop_timeout is None else seconds(stop_timeout, "work: stop_timeout")
        await serve(
            workload,
            concurrency=concurrency,
            in_order=in_order,
            drain=drain,
            stop=stop,
            stop_timeout=timeout,
        )

    def close(self) -> None:
        """Closes the client. The next use connects again, and rereads the environment."""
        self.client.close()

    def _register(
        self,
        function: Callable[..., Any],
        *,
        name: str | None = None,
        queue: str | None = None,
        strict: bool | None = None,
        is_declared: bool = False,
        cron: str | None = None,
        zone: str | None = None,
        every: Seconds | None = None,
        **options: Unpack[JobOptions],
    ) -> Task[..., Any]:
        if isinstance(function, str):
            raise TypeError(f"give the task's name as a keyword: task(name={function!r})")
        check_handler(function)
        name = name or getattr(function, "__name__", "")
        if not name or name == "<lambda>":
            raise TypeError("this task needs a name: task(name=...)")
        self._check_unused(name, function)
        defaults = JobOptions(keep_result=KEEP_RESULT)
        registered = Function(
            name, function, self._strict if strict is None else strict, is_declared
        )
        queue = self._queue if queue is None else queue
        task = Task[..., Any](self, registered, queue, defaults | options)
        self._periods.pop(name, None)
        if (cron, zone, every) != (None, None, None):
            if (cron is None) == (every is None):
                raise TypeError(f"task {name!r}: a periodic task needs either cron or every")
            if every is not None and seconds(every) < 1:
                raise invalid(f"task {name!r}: every must be at least a second")
            task._function.codec.bind((), {})
            self._periods[name] = _Period(cron, zone, every)
        self._tasks[name] = task
        return task

    def _check_unused(self, name: str, function: Callable[..., object]) -> None:
        if (task := self._tasks.get(name)) is None:
            return
        first, second = _origin(task._function.function), _origin(function)
        # Reloading a module, or rerunning a notebook's cell, defines a function again.
        if first != second or "<" in first:
            raise TypeError(f"{first} is already the task {name!r}; give {second} another name=")

    def _workload(self, queues: Sequence[str] | None) -> Workload:
        tasks = [it for it in self._tasks.values() if not it._function.is_declared]
        if not tasks:
            raise invalid("the app has no tasks to run; import their modules in the app's module")
        for task in tasks:
            task._function.codec.check()
        known = sorted({task.queue for task in tasks})
        served = known if queues is None else queues
        for queue in sorted(set(served) - set(known)):
            log.warning("no task uses the queue %r by default; they use %s", queue, known)
        router = Router({task.name: task._function for task in tasks})
        return Workload(
            self.aclient,
            served,
            router.handlers,
            prepare=lambda: self._schedule(served),
            check=lambda: self._check_schedules(served),
        )

    def _periodic(self, queues: Sequence[str]) -> list[Task[..., Any]]:
        return [task for name in self._periods if (task := self._tasks[name]).queue in queues]

    async def _schedule(self, queues: Sequence[str]) -> None:
        for task in self._periodic(queues):
            await self._install(task, task.queue)

    async def _check_schedules(self, queues: Sequence[str]) -> None:
        """Only the cluster can judge a schedule, so each is tried in a queue that nobody serves."""
        for task in self._periodic(queues):
            queue = f"{task.queue}/trial-{secrets.token_hex(4)}"
            with suppress(PermissionDenied):
                await self.aclient.queue(queue).unschedule(await self._install(task, queue))

    async def _install(self, task: Task[..., Any], queue: str) -> str:
        """Returns the schedule's name."""
        schedule, body = f"{queue}/{task.name}", task._function.codec.encode_call((), {})
        options = JobOptions(key=schedule, attempts=PERIODIC_ATTEMPTS) | task._options
        period = vars(self._periods[task.name])
        try:
            await self.aclient.queue(queue).schedule(schedule, body, **period, **options)
        except Error as error:
            is_final = isinstance(error, InvalidArgument | PermissionDenied)
            if not is_final and error.reason != "NAME_IN_USE":
                raise
            name = f"{task.queue}/{task.name}"
            message = f"the schedule {name!r} of task {task.name!r}: {error}"
            raise type(error)(message, error.reason, False, error.metadata) from None
        return schedule


def _origin(function: Callable[..., object]) -> str:
    return f"{function.__module__}.{getattr(function, '__qualname__', '<object>')}"
