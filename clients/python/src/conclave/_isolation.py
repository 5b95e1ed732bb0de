"""Runs a job by itself if it may be what crashes its workers, so that no other shares its fate.

A crash costs each job of the process an attempt, and they all return together.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection
from typing import Protocol

from ._clock import now
from ._jobs import Job
from ._tasks import log, wait_for

# A job that has run for this long delays no suspect.
DRAIN_MAX = 60.0
# A suspect may hang, or wait for another job.
ALONE_MAX = 600.0
# How long a worker isolates attempts that are not the last, and how long it then does not. An
# outage makes every job a suspect, and one at a time they could take hours.
EARLY_MAX, EARLY_PAUSE = 120.0, 1200.0


class Turns(Protocol):
    """What takes from several queues, as `Takes` does."""

    def close(self) -> None:
        """Gives back the jobs that it has claimed ahead."""

    def prefer(self, name: str) -> None:
        """Gives this queue the next turn."""


class Isolation:
    """Filters the jobs of `take`, which may belong to `turns`. Runs on the engine's loop.

    The consumer keeps its jobs in `unreported`, and sets `has_room` when it removes one.
    """

    def __init__(
        self,
        take: Callable[[int], Awaitable[list[Job]]],
        unreported: Collection[Job],
        has_room: asyncio.Event,
        turns: Turns | None,
    ) -> None:
        self._take, self._turns = take, turns
        self._unreported, self._has_room = unreported, has_room
        self._alone: Job | None = None
        self._alone_end = self._early_end = -math.inf

    async def take(self, count: int) -> list[Job]:
        """Returns nothing only if `take` does. Cancelling loses no job."""
        if self._alone:
            await self._wait_until(
                lambda: self._alone_end if self._alone in self._unreported else -math.inf
            )
            # The next one is probably a suspect too.
            self._alone, count = None, 1
        while jobs := await self._take(count):
            try:
                for job in jobs:
                    # Members before 0.1.4 omit the flags.
                    if job._taken.get("suspect") and (end := self._end_of_isolation(job)) > now():
                        await self._isolate(job, jobs, end)
                        break
            except BaseException:
                _give_back(jobs)
                raise
            if jobs:
                break
        start = now()
        for job in jobs:
            job._started = start
        return jobs

    def _end_of_isolation(self, suspect: Job) -> float:
        if suspect._taken.get("last_attempt"):
            return now() + ALONE_MAX
        if now() >= self._early_end + EARLY_PAUSE:
            self._early_end = now() + EARLY_MAX
        return self._early_end

    async def _isolate(self, suspect: Job, jobs: list[Job], end: float) -> None:
        """Leaves the suspect in `jobs` if it may start. Otherwise waits until it could."""
        # While it waited here, a running job could cost it its last attempt.
        may_start = now() >= self._drained_at()
        _give_back(jobs, keep=suspect if may_start else None)
        if self._turns:
            self._turns.close()
        await suspect._engine.settle()
        if may_start:
            self._alone, self._alone_end = suspect, end
            log.warning("%s runs by itself, since its previous worker was lost", repr(suspect))
        else:
            await self._wait_until(lambda: min(self._drained_at(), end))
            if self._turns:
                self._turns.prefer(suspect.queue)

    def _drained_at(self) -> float:
        """When the running jobs stop delaying a suspect."""
        return max((it._started for it in self._unreported), default=-math.inf) + DRAIN_MAX

    async def _wait_until(self, end: Callable[[], float]) -> None:
        """Each report may move the end."""
        while (left := end() - now()) > 0:
            self._has_room.clear()
            await wait_for(self._has_room, left)


def _give_back(jobs: list[Job], keep: Job | None = None) -> None:
    for job in jobs:
        if job is not keep:
            job._abandon()
    jobs[:] = [keep] if keep else []
