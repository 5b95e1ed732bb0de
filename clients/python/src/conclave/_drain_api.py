"""The entry points of a drain, which accept a queue of either API or an application of tasks."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from . import _blocking
from ._deadlines import no_deadline
from ._draining import Drain, Drained
from ._handlers import Handlers, TaskHandlers, ThreadHandlers, check_handler
from ._queues import Queue
from ._serving import Workload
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
) -> Drained:
    """Runs jobs one at a time, without their delays and backoffs, until none is left that can run.

    Give a queue and the handler that its `work` would get. Or give an app of `conclave.tasks` or
    Django's backend, and optionally its `queues`. Follow-up jobs in these queues run too, and
    groups keep their order. A failing job is retried until it is dead, and dead jobs stay dead.
    The handlers' exceptions, including failed assertions, are returned instead of raised.

    Jobs remain if they are blocked, if their queue is paused, or if its rate or concurrency
    withholds them for 2 seconds. Raises `RuntimeError` rather than exceed `max_attempts` in all.
    """
    if asyncio._get_running_loop():
        raise RuntimeError("in an async test, use `await conclave.testing.adrain(...)`")
    # Unlike `asyncio.run`, this leaves the thread's current loop to the test framework.
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        return runner.run(adrain(source, handler, queues=queues, max_attempts=max_attempts))


async def adrain(
    source: Source,
    handler: Handler | None = None,
    *,
    queues: str | Sequence[str] | None = None,
    max_attempts: int = 1000,
) -> Drained:
    """`drain` for an async test. Async handlers and tasks run on the current loop."""
    with no_deadline():
        if isinstance(source, _blocking.Queue | Queue) and handler is not None and queues is None:
            served, handlers = _of_queue(source, handler)
        elif hasattr(source, "_workload") and handler is None:
            workload = source._workload([queues] if isinstance(queues, str) else queues)
            served = list(map(workload.client.queue, dict.fromkeys(workload.queues)))
            handlers = workload.handlers()
        else:
            raise TypeError("give a queue and its handler, or an app and optionally its queues")
        if not served:
            raise invalid("a drain needs at least one queue")
        return await Drain(served, max_attempts).run(handlers)


def _of_queue(queue: _blocking.Queue | Queue, handler: Handler) -> tuple[list[Queue], Handlers]:
    if isinstance(queue, Queue):
        check_handler(handler)
        return [queue], TaskHandlers(handler)
    _blocking._check_blocking(handler)
    return [queue._inner], ThreadHandlers(lambda job: handler(_blocking.Job(job)))
