"""The asyncio client, on which the blocking one is built."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Self, Unpack

from . import _spans
from ._counting import Barrier, Counter, Sequence
from ._elections import Election
from ._engine import Engine, Link, Remote, brief, remote, writing
from ._grants import Contention
from ._jobs import Job, NewJob, Submitted
from ._keys import Keys
from ._locks import Grant, LockSpec, MinimumHold, encode_spec
from ._losses import OnLost
from ._queue_lists import served_queues
from ._queues import BatchProgress, Queue, batch_progress, put_jobs, work
from ._safe_points import SafePoint
from ._services import Service
from ._session import Session as SessionState
from ._settings import Endpoints, Options, resolve
from ._slots import Slots
from ._tasks import Stop, wait_for
from ._wire import Fence, Json, Seconds, invalid, millis, seconds
from .errors import Loss


class Session(Remote):
    """The lease to which a client's locks, claims and ephemeral keys are bound."""

    def __init__(self, engine: Engine, state: SessionState) -> None:
        super().__init__(engine)
        self.id, self._state = state.id, state

    @property
    def lost(self) -> Loss | None:
        """Why the session has ended, or None. Makes no call."""
        return self._state.loss

    @property
    def remaining(self) -> float:
        """The seconds for which the session cannot expire, even without another renewal."""
        return self._state.remaining

    def on_lost(self, callback: OnLost) -> None:
        """Like `Grant.on_lost`. Closing the session or its client here is no loss."""
        self._state.on_lost.add_async(callback, self._real_loss)

    @property
    def _real_loss(self) -> Loss | None:
        # Raises in a forked child, where no callback would ever run.
        self._source.current()
        # In this order, since the engine sets the flag first.
        loss = self.lost
        return None if self._state.was_closed_here else loss

    @remote
    async def wait_lost(self, timeout: Seconds | None = None) -> Loss | None:
        """Waits until `lost` is set, and returns it; None after `timeout` seconds."""
        await wait_for(self._state.ended, seconds(timeout, "wait_lost: timeout"))
        return self.lost

    @remote
    async def close(self) -> None:
        """Releases everything that is bound to the session. The client remains usable."""
        await asyncio.shield(self._engine.cleanups.spawn(self._state.close()))


class Client(Remote):
    """A connection to a cluster, for any number of tasks, threads and forked processes."""

    def __init__(self, link: Link) -> None:
        super().__init__(link)
        self._link = link
        self.keys = Keys(link)

    def lock(
        self,
        name: str | LockSpec,
        *others: str | LockSpec,
        shared: bool = False,
        limit: int | None = None,
        permits: int | None = None,
        wait: Seconds | None = None,
        lock_delay: Seconds = 0,
        owner: str | None = None,
        reentrant: bool = False,
        at_least: Seconds = 0,
    ) -> Contention[Grant]:
        """A lock, or several that are granted together. Enter it, or call `acquire`.

        `shared`, or a semaphore's `limit` and `permits`, apply to the locks given by name. After
        `wait` seconds, acquiring raises `WaitTimeout`. If the holder is lost, the lock stays
        blocked for `lock_delay` seconds. A `reentrant` lock can be acquired again by its `owner`.
        Threads and tasks never share an empty `owner`.

        With `at_least`, nobody gets the lock again for so many seconds after the grant, even if it
        is released. That needs one exclusive lock and at most 24 hours, and implies `wait=0`.
        """
        if not isinstance(owner, str | None):
            raise TypeError(f"the owner must be a str, not {type(owner).__name__}")
        if reentrant and owner is None:
            raise invalid("a reentrant lock needs an owner")
        specs = [
            it if isinstance(it, LockSpec) else LockSpec(it, shared, limit, permits)
            for it in (name, *others)
        ]
        body: Json = {
            "lock_delay_ms": millis(lock_delay, "lock: lock_delay"),
            "reentrant": reentrant,
        }
        if at_least_ms := millis(at_least, "lock: at_least"):
            return MinimumHold(self._link, specs, body | {"at_least_ms": at_least_ms}, owner, wait)
        body["locks"] = [encode_spec(spec) for spec in specs]
        first = specs[0].name
        return Contention(self._link, Grant, "acquire_set", first, body, owner=owner, wait=wait)

    def election(self, name: str) -> Election:
        return Election(self._link, name)

    def slots(self, name: str, count: int) -> Slots:
        """Up to 4,096 shards. All members must give the same `count`."""
        return Slots(self._link, name, count)

    def queue(self, name: str) -> Queue:
        return Queue(self._link, name)

    def counter(self, name: str) -> Counter:
        return Counter(self._link, name)

    def barrier(self, name: str, parties: int) -> Barrier:
        return Barrier(self._link, name, parties)

    def sequence(self, name: str) -> Sequence:
        return Sequence(self._link, name)

    def safe_point(self, name: str) -> SafePoint:
        return SafePoint(self._link, name)

    def service(self, name: str) -> Service:
        return Service(self._link, name)

    @remote
    async def session(self) -> Session:
        """The current session. One is opened at first use, and again after a loss."""
        return Session(self._engine, await self._engine.session())

    @brief
    async def timestamp(self) -> int:
        """A unique timestamp that exceeds all that any client received before this call.

        Concurrent calls share a request. If a restored cluster is below what this client has
        received, calls fail with `TIMESTAMP_WENT_BACK` until it is above that again.
        """
        return await self._engine.timestamps.next()

    @brief
    async def timestamps(self, count: int) -> range:
        """Like `timestamp`, for up to 1,000,000 consecutive ones, in a request of their own."""
        if count < 1:
            raise invalid("the number of timestamps must be positive")
        return await self._engine.timestamps.request(count)

    async def put_jobs(self, jobs: Iterable[NewJob], *, guard: Fence | None = None) -> list[int]:
        """Enqueues up to 1,000 jobs in any queues atomically, and returns their numbers."""
        return [it.number for it in await self.submit_jobs(jobs, guard=guard)]

    async def submit_jobs(
        self, jobs: Iterable[NewJob], *, guard: Fence | None = None
    ) -> list[Submitted]:
        """Like `put_jobs`, and also tells which were duplicates."""
        with _spans.tracing.put(jobs) as put:
            return await self._put_jobs(put, guard)

    @brief
    @writing
    async def _put_jobs(self, put: _spans.Put, guard: Fence | None) -> list[Submitted]:
        return await put_jobs(self._engine, put, guard)

    async def work(
        self,
        queues: str | Iterable[str],
        handler: Callable[[Job], Awaitable[object]],
        *,
        concurrency: int = 1,
        in_order: bool = False,
        stop: Stop | None = None,
        stop_timeout: Seconds | None = None,
    ) -> None:
        """Like `Queue.work` for up to 100 queues, which share the `concurrency`.

        Queues with ready jobs take turns. With `in_order`, a later queue gets only what the earlier
        ones cannot supply, so it can starve. The user needs write permission for every queue.
        """
        names = served_queues(queues)
        await work(self._engine, names, handler, concurrency, stop, stop_timeout, in_order)

    @brief
    async def batch_progress(self, name: str) -> BatchProgress:
        """Counts the jobs that were put with this `batch`. Linearizable."""
        return await batch_progress(self._engine, name)

    @brief
    async def is_held(self, name: str, token: int) -> bool:
        """Whether this token holds the lock or election, in any mode. Linearizable."""
        body = {"name": name, "token": token}
        return bool((await self._engine.transport.call("/v1/lock/check", body))["held"])

    @brief
    @writing
    async def force_release(self, name: str, reason: str, *, token: int = 0) -> None:
        """Takes a lock or leadership from its holder. With several holders, give a `token`."""
        body = {"name": name, "reason": reason, "token": token}
        await self._engine.transport.call("/v1/lock/force_release", body, idempotent=False)

    async def close(self) -> None:
        """Releases everything that this process holds through the client, and fails its calls."""
        if thread := self._link.close():
            await asyncio.to_thread(thread.join)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


def connect(endpoints: Endpoints = None, **options: Unpack[Options]) -> Client:
    """Creates a client for `endpoints`, or else `CONCLAVE_ENDPOINTS`. It connects at first use."""
    return Client(Link(resolve(endpoints, options)))
