"""The entry points of a drain, which accept a queue of either API or an application of tasks."""

import asyncio
import inspect
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Protocol

from . import _blocking
from ._caller_thread import CallerThread
from ._deadlines import no_deadline
from ._draining import Drain, Drained, Relay
from ._handlers import BlockingHandlers, Handlers, TaskHandlers, ThreadHandlers, check_handler
from ._queues import Queue
from ._serving import Workload
from ._test_clusters import check_drainable
from ._test_relay import TestRelay, on_django_thread
from ._wire import invalid

Handler = Callable[[Any], Any]


class Application(Protocol):
    """A `conclave.tasks.App`, or a `conclave.django.Backend`."""

    def _workload(self, queues: Sequence[str] | None) -> Workload: ...


Source = _blocking.Queue | Queue | Application


def drain(
    source: Source,
    handler: Handler | None = None,
    *,
    queues: str | Sequence[str] | None = None,
    max_attempts: int = 1000,
    outbox: object | None = None,
    allow_real_cluster: bool = False,
) -> Drained:
    """Runs jobs one at a time, without their delays and backoffs, until none is left that can run.

    Give a queue and the handler that its `work` would get. Or give an app of `conclave.tasks` or
    Django's backend, and optionally its `queues`. Follow-up jobs in these queues run too, and
    groups keep their order. A failing job is retried until it is dead, and dead jobs stay dead.
    The handlers' exceptions, including failed assertions, are returned instead of raised.
    Handlers run on the calling thread. What is no `Exception` in a blocking one, such as Ctrl-C,
    `pytest.fail` or pytest's timeout, ends the drain and is raised.

    An app's schedules are not installed, but an invalid one raises `InvalidArgument`.

    A group's pause, as after `Snooze(60, group=True)`, is skipped like a delay. Jobs remain if they
    are blocked, if their queue or group is paused until a resume, or if a rate or concurrency
    withholds them for 2 seconds. Raises `RuntimeError` rather than exceed `max_attempts` in all.

    It also raises that unless the server is a `conclave dev` without `--data-dir`, as those of the
    fixtures are, and for a client of another server while a test cluster is the default. With
    `allow_real_cluster`, it runs the jobs of any cluster.

    `outbox` is a connection as for `conclave.postgres.enqueue`, whose role owns the schema. Before
    each job, the drain then moves all rows that it sees there into the cluster, in place of a
    relay. That includes the rows of its open transaction, which stays open. Django's backend with
    the option `database` needs no such argument. Without that option, the drain enqueues the tasks
    that wait for the test's transaction to commit.
    """
    if asyncio._get_running_loop():
        raise RuntimeError("in an async test, use `await conclave.testing.adrain(...)`")
    caller = CallerThread()
    return caller.run(
        _drain(source, handler, queues, max_attempts, outbox, allow_real_cluster, caller)
    )


async def adrain(
    source: Source,
    handler: Handler | None = None,
    *,
    queues: str | Sequence[str] | None = None,
    max_attempts: int = 1000,
    outbox: object | None = None,
    allow_real_cluster: bool = False,
) -> Drained:
    """`drain` for an async test.

    A queue of `conclave.aio` needs an async handler, which runs on the current loop, as async tasks
    do. Blocking tasks, and the handler of a blocking queue, run in threads. So do all of Django's
    tasks, which are thus outside the transaction of a `TestCase`. `outbox` may be async.
    """
    return await _drain(source, handler, queues, max_attempts, outbox, allow_real_cluster, None)


async def _drain(
    source: Source,
    handler: Handler | None,
    queues: str | Sequence[str] | None,
    max_attempts: int,
    outbox: object | None,
    allow_real_cluster: bool,
    caller: CallerThread | None,
) -> Drained:
    blocking: BlockingHandlers = caller.handlers if caller else ThreadHandlers
    put_pending = check = None
    with no_deadline():
        if isinstance(source, _blocking.Queue | Queue) and handler is not None and queues is None:
            served, handlers = _of_queue(source, handler, blocking)
        elif hasattr(source, "_workload") and handler is None:
            workload = source._workload([queues] if isinstance(queues, str) else queues)
            served = list(map(workload.client.queue, dict.fromkeys(workload.queues)))
            handlers = partial(workload.handlers, blocking)
            outbox = workload.outbox if outbox is None else outbox
            put_pending, check = workload.put_pending, workload.check
        else:
            raise TypeError("give a queue and its handler, or an app and optionally its queues")
        if not served:
            raise invalid("a drain needs at least one queue")
        relays: list[Relay] = []
        if outbox is not None:
            relays.append(TestRelay(outbox, served[0], caller).move)
        if put_pending:
            relays.append(partial(on_django_thread, put_pending, caller))
        if not allow_real_cluster:
            await check_drainable(served[0]._engine)
        if check:
            await check()
        return await Drain(served, max_attempts).run(handlers, relays)


def _of_queue(
    queue: _blocking.Queue | Queue, handler: Handler, blocking: BlockingHandlers
) -> tuple[list[Queue], Callable[[], Handlers]]:
    check_handler(handler)
    if isinstance(queue, Queue):
        return [queue], partial(TaskHandlers, handler)
    if inspect.iscoroutinefunction(handler):
        raise TypeError("for an async handler, await `adrain` with a queue of conclave.aio")
    return [queue._inner], partial(blocking, lambda job: handler(_blocking.Job(job)))
