"""Runs a job by itself if it may be what crashes its workers, so that no other shares its fate.

A crash costs each job of the process an attempt, and they all return together.
"""

import asyncio
from collections.abc import Awaitable, Callable

from ._clock import now
from ._jobs import Job
from ._takes import Takes
from ._tasks import log
from .errors import Error

# The cluster's error for an attempt whose session has ended.
WORKER_LOST = "its worker was lost"
# An earlier attempt is isolated only if it is the last, since most workers die for other reasons.
FIRST_ATTEMPT = 3
# A job that has run for this long delays no suspect.
DRAIN_MAX = 60.0
# A suspect may hang, or wait for another job.
ALONE_MAX = 600.0


class Isolation:
    """Filters the jobs of `take`, which belongs to `takes`. Runs on the engine's loop.

    `wait_idle` waits up to so many seconds until the consumer has no job, and says whether so.
    """

    def __init__(
        self,
        takes: Takes,
        take: Callable[[int], Awaitable[list[Job]]],
        wait_idle: Callable[[float], Awaitable[bool]],
    ) -> None:
        self._takes, self._take, self._wait_idle = takes, take, wait_idle
        self._last_start = now()
        self._is_isolating = False

    async def take(self, count: int) -> list[Job]:
        """Returns nothing only if `take` does. Cancelling loses no job."""
        if self._is_isolating:
            await self._wait_idle(ALONE_MAX)
            # The next one is probably a suspect too.
            self._is_isolating, count = False, 1
        while jobs := await self._take(count):
            try:
                if suspect := await _first_suspect(jobs):
                    await self._isolate(suspect, jobs)
            except BaseException:
                _give_back(jobs)
                raise
            if jobs:
                self._last_start = now()
                break
        return jobs

    async def _isolate(self, suspect: Job, jobs: list[Job]) -> None:
        """Leaves the suspect in `jobs` if it may start. Otherwise waits until it could."""
        drained = self._last_start + DRAIN_MAX
        # While it waited here, a running job could cost it its last attempt.
        may_start = now() >= drained or await self._wait_idle(0)
        _give_back(jobs, keep=suspect if may_start else None)
        self._takes.close()
        await suspect._engine.settle()
        if may_start:
            self._is_isolating = True
            log.warning("%s runs by itself, since its previous worker was lost", repr(suspect))
        else:
            await self._wait_idle(drained - now())
            self._takes.prefer(suspect.queue)


def _give_back(jobs: list[Job], keep: Job | None = None) -> None:
    for job in jobs:
        if job is not keep:
            job._abandon()
    jobs[:] = [keep] if keep else []


async def _first_suspect(jobs: list[Job]) -> Job | None:
    if not (repeated := [job for job in jobs if job.attempt > 1]):
        return None
    verdicts = await asyncio.gather(*map(_is_suspect, repeated))
    return repeated[verdicts.index(True)] if any(verdicts) else None


async def _is_suspect(job: Job) -> bool:
    call = job._engine.transport.call
    try:
        shown = await call("/v1/queue/show", {"number": job.number, "body_bytes_max": 1})
        if not any(it["error"] == WORKER_LOST for it in shown["jobs"]):
            return False
        if job.attempt >= FIRST_ATTEMPT:
            return True
        if limit := job._taken["job"].get("attempts_max"):
            return bool(job.attempt >= limit)
        queues = (await call("/v1/queue/list", {"queue": job.queue}))["queues"]
        return any(job.attempt >= it["settings"]["attempts_max"] for it in queues)
    except Error as error:
        log.debug("failed to read the previous attempt of %s: %s", repr(job), error)
        return False
