"""A worker for several queues, as tasks and Django's backend run it."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from ._client import Client
from ._deadlines import no_deadline
from ._handlers import BlockingHandlers, Handlers, ThreadHandlers
from ._jobs import Job
from ._queue_lists import served_queues
from ._takes import Takes
from ._tasks import Stop
from ._worker import Worker


@dataclass(frozen=True)
class Workload:
    """What a worker does."""

    client: Client
    queues: Sequence[str]
    handlers: Callable[[BlockingHandlers], Handlers]
    """Called on the loop on which asynchronous handlers run."""
    prepare: Callable[[], Awaitable[object]] | None = None
    """Runs on the engine's loop before the first job, and is retried during an outage. A drain
    skips it.
    """
    check: Callable[[], Awaitable[object]] | None = None
    """Fails like `prepare`, but leaves nothing behind. Only a test's drain calls it."""
    outbox: object | None = None
    """The connection through which the application enqueues. Only a test's drain reads it."""
    put_pending: Callable[[], None] | None = None
    """Enqueues what waits for the commit of Django's transaction. Only a test's drain calls it."""


async def serve(
    workload: Workload,
    *,
    concurrency: int,
    in_order: bool,
    drain: bool,
    stop: Stop | None,
    stop_timeout: float | None,
    is_hurried: Callable[[], bool] = lambda: False,
) -> Worker:
    """Runs jobs until stopped or cancelled, and then waits for them."""
    names = served_queues(workload.queues)
    engine, prepare = workload.client._engine, None if drain else workload.prepare
    takes = Takes(engine, names, in_order=in_order)

    async def take(count: int) -> list[Job]:
        nonlocal prepare
        if prepare:
            await prepare()
            prepare = None
        return await (takes.take_remaining if drain else takes.take)(count)

    def stop_gracefully() -> None:
        worker.is_stopping = True

    with no_deadline():
        handlers = workload.handlers(ThreadHandlers)
    worker = Worker(engine, take, handlers, concurrency, stop, stop_timeout, takes.close)
    worker.stops_when_idle, worker.is_hurried = drain, is_hurried
    await worker.run_for_task(on_cancel=stop_gracefully)
    return worker
