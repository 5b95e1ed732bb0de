"""Claims jobs ahead of a consumer, and reports what became of them."""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress

from .. import aio
from .._batches import Batches
from .._clock import now, sleep
from .._engine import Remote
from .._queue_lists import QueueList
from .._requests import Request
from .._takes import Takes
from .._tasks import RETRY_PAUSE, log
from .._transport import FINISH
from .._wire import Json
from ..errors import ClaimLost, Error, SessionLost

TAKE_MAX = 128
# For a consumer without a limit. A session can hold 16,384 jobs.
HELD_MAX = 10_000
# The time until a call is repeated that the cluster has refused, as for lack of a permission.
REFUSAL_PAUSE = 10.0
# Celery does not announce that a process of its pool is free.
SLOT_POLL = 0.01


class Prefetch(Remote):
    """The unacknowledged jobs of a channel. Its methods run on the engine's loop.

    A take costs more CPU time than a short task. So there is none while more jobs wait for a busy
    consumer than it has room for, and one take then replaces several jobs.
    """

    def __init__(self, client: aio.Client) -> None:
        super().__init__(client._link)
        self.free_slots: Callable[[], int] | None = None
        """If set, no more jobs are claimed than the consumer can start at once."""
        self.undelivered: set[aio.Job] = set()
        """The jobs that `free_slots` does not count yet. The consumer calls `delivered`."""
        self._client = client
        self._limit = HELD_MAX
        self._held: set[aio.Job] = set()
        self._has_room = asyncio.Event()
        self._awaits_room = False
        self._acks = Batches(self._send_acks)

    async def run(self, queues: list[str], emit: Callable[[list[aio.Job]], None]) -> None:
        """Emits jobs until it is cancelled or the session is lost."""
        takes = Takes(self._engine, queues, single=_PatientQueue)
        try:
            while True:
                room = await self._wait_for_room()
                try:
                    jobs = await takes.take(min(room, TAKE_MAX))
                except Error as error:
                    if isinstance(error, SessionLost) or not self._engine.is_transient(error):
                        raise
                    log.warning("failed to claim tasks; retrying: %s", error)
                    await sleep(RETRY_PAUSE)
                    continue
                self._held.update(jobs)
                self.undelivered.update(jobs)
                emit(jobs)
        finally:
            takes.close()

    async def take_now(self, queue: str) -> list[aio.Job]:
        """One job if any is ready, regardless of the limit."""
        jobs = await self._client.queue(queue).take(wait=0)
        self._held.update(jobs)
        return jobs

    def delivered(self, job: aio.Job) -> None:
        """Runs on the consumer's thread."""
        self.undelivered.discard(job)
        if self._awaits_room and self._room():
            self._engine.post(self._has_room.set)

    def limit(self, count: int) -> None:
        self._limit = count or HELD_MAX
        self._has_room.set()

    def ack(self, job: aio.Job) -> None:
        """Like the other reports, this frees the job's slot without waiting for the response."""
        self._free(job)
        job._session.claims.discard(job._id)
        self._engine.cleanups.spawn(self._ack(job))

    def fail(self, job: aio.Job, error: str, dead: bool) -> None:
        self._free(job)
        self._engine.cleanups.spawn(self._fail(job, error, dead))

    def release(self, job: aio.Job) -> None:
        """Gives a job back without using an attempt, unless it is reported already."""
        if job in self._held:
            self._free(job)
            job._abandon()

    def release_all(self) -> None:
        for job in list(self._held):
            self.release(job)

    async def _wait_for_room(self) -> int:
        while True:
            self._awaits_room = True
            while not (room := self._room()):
                self._has_room.clear()
                await self._has_room.wait()
            self._awaits_room = False
            if self.free_slots is None:
                return room
            # In this order, so that a job that is being delivered counts at least once.
            undelivered = len(self.undelivered)
            if (slots := self.free_slots() - undelivered) > 0:
                return min(room, slots)
            await sleep(SLOT_POLL)

    def _room(self) -> int:
        """How many jobs to claim now."""
        room = self._limit - len(self._held)
        return room if room >= len(self.undelivered) else 0

    def _free(self, job: aio.Job) -> None:
        self._held.discard(job)
        self._has_room.set()

    async def _send_acks(self, claims: list[Json], request: Request) -> Json:
        body = {"acks": claims}
        if session := self._engine.opened_session():
            # Without the session, each ack would come back as an event.
            with suppress(SessionLost):
                return await session.execute(FINISH, body, request)
        # After an outage, the cluster keeps the claims of a session that the client has given up
        # for one more TTL, and an ack in that time avoids a second run.
        return await self._engine.transport.call(
            FINISH, body, retry_timeout=math.inf, request=request
        )

    async def _ack(self, job: aio.Job) -> None:
        try:
            response, _ = await self._acks.submit("", job._claim)
        except Error as error:
            job._session.abandon(error)
            return
        # With a live session, a stale claim was cancelled or has timed out.
        if job._claim in response["stale"] and job._session.loss:
            log.warning("%r was acknowledged too late, and may run again", job)

    async def _fail(self, job: aio.Job, error: str, dead: bool) -> None:
        try:
            await job.fail(error, dead=dead)
        except (ClaimLost, SessionLost) as lost:
            log.warning("the rejection of %r was discarded: %s", job, lost)
        except Error as rejection:
            job._session.abandon(rejection)


class _PatientQueue(QueueList):
    """Seems empty while the cluster refuses it, so that the consumer's other queues go on."""

    _refused_until = -math.inf

    async def take(self, count: int = 1, *, wait: float | None = None) -> list[aio.Job]:
        while True:
            if now() < self._refused_until:
                if wait is not None:
                    return []
                await sleep(self._refused_until - now())
            try:
                return await super().take(count, wait=wait)
            except Error as error:
                if self._engine.is_transient(error) or self._engine.is_closed:
                    raise
                [name] = self._names
                log.error("failed to claim tasks of the queue %r; retrying: %s", name, error)
                self._refused_until = now() + REFUSAL_PAUSE
