"""Runs a job by itself if it may be what crashes its workers, so that no other shares its fate.

A crash costs each job of the process an attempt, and they all return together.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import NamedTuple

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
# How long a process isolates attempts that are not the last, and how long it then does not. An
# outage makes every job a suspect, and one at a time they could take hours.
EARLY_MAX, EARLY_PAUSE = 120.0, 1200.0


class _Suspect(NamedTuple):
    job: Job
    is_last_attempt: bool


class Isolation:
    """Filters the jobs of `take`, which belongs to `takes`. Runs on the engine's loop.

    `wait_reported` waits up to so many seconds until the consumer has reported a job, or for None
    all its jobs, and says whether so.
    """

    def __init__(
        self,
        takes: Takes,
        take: Callable[[int], Awaitable[list[Job]]],
        wait_reported: Callable[[float, Job | None], Awaitable[bool]],
    ) -> None:
        self._takes, self._take, self._wait_reported = takes, take, wait_reported
        self._last_start = now()
        self._alone: Job | None = None
        self._alone_end = self._early_end = -math.inf

    async def take(self, count: int) -> list[Job]:
        """Returns nothing only if `take` does. Cancelling loses no job."""
        if self._alone:
            await self._wait_reported(self._alone_end - now(), self._alone)
            # The next one is probably a suspect too.
            self._alone, count = None, 1
        while jobs := await self._take(count):
            try:
                for suspect in await _suspects(jobs):
                    if (end := self._end_of_isolation(suspect)) > now():
                        await self._isolate(suspect.job, jobs, end)
                        break
            except BaseException:
                _give_back(jobs)
                raise
            if jobs:
                self._last_start = now()
                break
        return jobs

    def _end_of_isolation(self, suspect: _Suspect) -> float:
        if suspect.is_last_attempt:
            return now() + ALONE_MAX
        if now() >= self._early_end + EARLY_PAUSE:
            self._early_end = now() + EARLY_MAX
        return self._early_end

    async def _isolate(self, suspect: Job, jobs: list[Job], end: float) -> None:
        """Leaves the suspect in `jobs` if it may start. Otherwise waits until it could."""
        drained = self._last_start + DRAIN_MAX
        # While it waited here, a running job could cost it its last attempt.
        may_start = now() >= drained or await self._wait_reported(0, None)
        _give_back(jobs, keep=suspect if may_start else None)
        self._takes.close()
        await suspect._engine.settle()
        if may_start:
            self._alone, self._alone_end = suspect, end
            log.warning("%s runs by itself, since its previous worker was lost", repr(suspect))
        else:
            await self._wait_reported(min(drained, end) - now(), None)
            self._takes.prefer(suspect.queue)


def _give_back(jobs: list[Job], keep: Job | None = None) -> None:
    for job in jobs:
        if job is not keep:
            job._abandon()
    jobs[:] = [keep] if keep else []


async def _suspects(jobs: list[Job]) -> list[_Suspect]:
    found = await asyncio.gather(*(_examine(job) for job in jobs if job.attempt > 1))
    return [it for it in found if it]


async def _examine(job: Job) -> _Suspect | None:
    try:
        request = {"number": job.number, "body_bytes_max": 1}
        shown = await job._engine.transport.call("/v1/queue/show", request)
        if not any(it["error"] == WORKER_LOST for it in shown["jobs"]):
            return None
        is_last = await _is_last_attempt(job)
    except Error as error:
        log.debug("failed to read the previous attempt of %s: %s", repr(job), error)
        return None
    return _Suspect(job, is_last) if is_last or job.attempt >= FIRST_ATTEMPT else None


async def _is_last_attempt(job: Job) -> bool:
    if limit := job._taken["job"].get("attempts_max"):
        return bool(job.attempt >= limit)
    listed = await job._engine.transport.call("/v1/queue/list", {"queue": job.queue})
    return any(job.attempt >= it["settings"]["attempts_max"] for it in listed["queues"])
