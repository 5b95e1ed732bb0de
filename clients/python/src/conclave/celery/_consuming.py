"""The half of a channel that consumes: claims and broadcasts become calls of kombu's callbacks."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, TypeVar

from kombu.exceptions import OperationalError
from kombu.transport import virtual
from kombu.utils import json

from .. import aio
from .._deadlines import deadline
from .._engine import Engine
from .._tasks import Interrupted, log, until
from .._wire import Json
from ..errors import DeadlineExceeded, SessionLost, Unavailable
from . import _main_loop
from ._exchanges import Binding, Exchanges
from ._inbox import Inbox
from ._prefetch import Prefetch
from ._tries import Tries

T = TypeVar("T")
Feed = Callable[[], Awaitable[object]]


class BrokerUnavailable(OperationalError, Unavailable):
    """What Celery's callers expect in an outage, and still a reason for consumers to reconnect."""


class BrokerDeadlineExceeded(BrokerUnavailable, DeadlineExceeded):
    """Still what the caller of `deadline` expects."""


class BrokerSessionLost(BrokerUnavailable, SessionLost):
    """Still what a caller that handles a lost session expects."""


@contextmanager
def as_operational_error(late: type[BrokerUnavailable] = BrokerDeadlineExceeded) -> Iterator[None]:
    """For calls outside kombu's retries, which convert the error themselves."""
    try:
        yield
    except _main_loop.CONNECTION_ERRORS as error:
        kind = BrokerUnavailable
        if isinstance(error, DeadlineExceeded):
            kind = late
        elif isinstance(error, SessionLost):
            kind = BrokerSessionLost
        raise kind(str(error), error.reason, error.may_have_applied, error.metadata) from error


class ConsumingChannel(virtual.Channel):
    """Used by one thread at a time, except that any may acknowledge or reject."""

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self._client: aio.Client = connection.conclave
        self._prefix: str = connection.prefix
        self._tries: Tries = connection.tries
        self._timeout: Callable[[], float] = connection.timeout
        self._exchanges = Exchanges(self._client, self._prefix)
        self.prefetch = Prefetch(self._client)
        # For each listener, its bindings and their revisions.
        self._listeners: dict[str, dict[Binding, int]] = {}
        self._callbacks: dict[str, tuple[Callable[[Any], object], bool]] = {}
        self._unacked: dict[str, aio.Job] = {}
        # One for each listener, and one without a name for all job queues.
        self._feeds: dict[str, asyncio.Task[None]] = {}
        self._claims_jobs = False

    @property
    def _engine(self) -> Engine:
        """Not cached, since a web server may fork after its first message."""
        return self._client._engine

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, *_: Any) -> None:
        self._engine.post(self.prefetch.limit, prefetch_count)

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Any, consumer_tag: str, **_: Any
    ) -> None:
        self._consumers.add(consumer_tag)
        self._tag_to_queue[consumer_tag] = queue
        self._callbacks[queue] = callback, no_ack
        self._refeed(queue)

    def basic_cancel(self, consumer_tag: str) -> None:
        self._consumers.discard(consumer_tag)
        if (queue := self._tag_to_queue.pop(consumer_tag, None)) is not None:
            self._callbacks.pop(queue, None)
            self._refeed(queue)

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> Any:
        if queue in self._listeners:
            raise NotImplementedError("an exclusive or broadcast queue needs a consumer")
        self._claims_jobs = True
        while jobs := self._block(self.prefetch.take_now(self._prefix + queue)):
            if message := self._message(jobs[0], no_ack):
                return message
        return None

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        if multiple:
            raise NotImplementedError("acknowledge each message by itself")
        if job := self._unacked.pop(delivery_tag, None):
            self._engine.post(self.prefetch.ack, job)

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        if job := self._unacked.pop(delivery_tag, None):
            # Requeuing uses an attempt, so that a task cannot kill its workers forever.
            error = "requeued by the worker" if requeue else "rejected by the worker"
            self._engine.post(self.prefetch.fail, job, error, not requeue)

    def close(self) -> None:
        """Gives back the unacknowledged jobs, and waits a few seconds at most for the cluster."""
        super().close()
        if self._claims_jobs and self._engine.post(self.prefetch.release_all):
            self._claims_jobs = False
            self._engine.block(self._engine.settle())

    def _block(self, work: Coroutine[Any, Any, T]) -> T:
        """Fails soon in an outage, so that Celery's retry policy decides what follows."""
        with self._tries.counting(), as_operational_error(), deadline(self._timeout()):
            return self._engine.block(work)

    def _refeed(self, queue: str) -> None:
        inbox, feed = self.connection.inbox, None
        if queue in self._listeners:
            if queue in self._callbacks:
                feed = partial(self._listen, inbox, queue, dict(self._listeners[queue]))
            self._engine.post(self._replace_feed, inbox, queue, feed)
            return
        if queues := [self._prefix + it for it in self._callbacks if it not in self._listeners]:
            feed, self._claims_jobs = partial(self._claim, inbox, queues), True
        self._engine.post(self._replace_feed, inbox, "", feed)

    def _replace_feed(self, inbox: Inbox, name: str, feed: Feed | None) -> None:
        if previous := self._feeds.pop(name, None):
            previous.cancel()
        if feed:
            self._feeds[name] = self._engine.background.spawn(self._run_feed(inbox, name, feed))

    async def _run_feed(self, inbox: Inbox, name: str, feed: Feed) -> None:
        """A lost session is a lost connection: Celery drops what it prefetched, and starts anew."""
        task = asyncio.current_task()

        def fail(error: Exception) -> None:
            if self._feeds.get(name) is task:
                # kombu would take a `TimeoutError` for a wait without messages.
                with as_operational_error(late=BrokerUnavailable), _main_loop.reconnecting():
                    raise error

        try:
            session = await self._engine.session()
            try:
                async with until(session.ended.wait):
                    await feed()
            except Interrupted:
                raise session.error(may_have_applied=False) from None
        except Exception as error:
            inbox.add([partial(fail, error)], urgent=True)

    async def _claim(self, inbox: Inbox, queues: list[str]) -> None:
        def emit(jobs: list[aio.Job]) -> None:
            inbox.add([partial(self._deliver_job, job) for job in jobs])

        await self.prefetch.run(queues, emit)

    async def _listen(self, inbox: Inbox, queue: str, bindings: dict[Binding, int]) -> None:
        def emit(message: Json) -> None:
            inbox.add([partial(self._deliver_broadcast, queue, message)], urgent=True)

        await self._exchanges.listen(bindings, emit)

    def _deliver_broadcast(self, queue: str, message: Json) -> None:
        if consumer := self._callbacks.get(queue):
            consumer[0](self.Message(message, channel=self))

    def _deliver_job(self, job: aio.Job) -> None:
        consumer = self._callbacks.get(job.queue.removeprefix(self._prefix))
        try:
            if job.cancelled or consumer is None:
                self._engine.post(self.prefetch.release, job)
            elif message := self._message(job, no_ack=consumer[1]):
                consumer[0](message)
        finally:
            self.prefetch.delivered(job)

    def _message(self, job: aio.Job, no_ack: bool) -> Any:
        """None for a job that is no message, which becomes dead."""
        try:
            raw = json.loads(job.body)
            # A message that was routed to several queues has one tag in all of them.
            raw["properties"]["delivery_tag"] = tag = "-".join(job._id)
            raw["properties"].setdefault("delivery_info", {})["redelivered"] = job.attempt > 1
            message = self.Message(raw, channel=self)
        except Exception as error:
            log.error("%r is not a kombu message: %r", job, error)
            self._engine.post(self.prefetch.fail, job, f"not a kombu message: {error!r}", True)
            return None
        self._unacked[tag] = job
        if no_ack:
            self.basic_ack(tag)
        return message
