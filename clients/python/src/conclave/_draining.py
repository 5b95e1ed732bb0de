"""Runs the jobs of queues now, for a test that cannot wait for delays and backoffs.

An ordinary worker runs one job at a time. Whenever none is ready, the drain skips ahead to the one
that is due next. It counts the time that it has skipped, to keep the order of production: a job
that always snoozes for an hour runs 24 times before one with a delay of a day. A group's pause is
skipped in the same way, unless it has no end.
"""

import itertools
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from ._handlers import Handlers
from ._jobs import Job
from ._queues import Queue
from ._searches import Search
from ._wire import Json
from ._worker import GRACE, Worker
from .errors import Error, JobFailed

# How long to wait for a ready job that a rate or a limit on concurrency withholds.
PATIENCE = 2.0


@dataclass(frozen=True, kw_only=True)
class Drained:
    """What a drain has done. An attempt that snoozed is neither completed nor failed."""

    completed: int
    failed: int
    """Failed attempts, whether or not their jobs completed later."""
    errors: list[BaseException]
    """What the handlers raised, in order, and an `Error` for each attempt that failed otherwise.

    It also has a `JobFailed` for a dropped result that should have been kept, and for each job that
    is dead without having run, such as the waiter of a cancelled batch.
    """
    remaining: int
    """Unfinished jobs that could not run, such as blocked ones. Dead jobs do not count."""


# Moves jobs that wait outside the cluster into it.
Relay = Callable[[], Awaitable[object]]
# A job's number, or a queue and one of its groups.
Subject = int | tuple[str, str]


@dataclass(frozen=True)
class _Wait:
    """A job's delay, or a group's pause."""

    subject: Subject
    left_ms: int
    skip: Callable[[], Awaitable[object]]


class Drain:
    """For queues of one client. Jobs are chosen and taken on the engine's loop."""

    def __init__(self, queues: list[Queue], max_attempts: int) -> None:
        self._queues, self._max_attempts = queues, max_attempts
        self._engine = queues[0]._engine
        self._attempts: list[Job] = []
        self._raised: dict[Job, BaseException] = {}
        self._skipped_ms = 0
        # For each waiting job or group, `_skipped_ms` when its wait began.
        self._postponed_at: dict[Subject, int] = {}

    async def run(self, new_handlers: Callable[[], Handlers], relays: list[Relay]) -> Drained:
        if relays:
            await self._work_with_relays(new_handlers, relays)
        else:
            await self._work(new_handlers())
        stats = [await queue.stats() for queue in self._queues]
        return Drained(
            completed=sum(job._is_completed for job in self._attempts),
            failed=sum(map(_has_failed, self._attempts)),
            errors=self._errors() + await self._never_run(),
            remaining=sum(
                it.ready + it.delayed + it.blocked + it.claimed + it.retrying for it in stats
            ),
        )

    async def _work_with_relays(
        self, new_handlers: Callable[[], Handlers], relays: list[Relay]
    ) -> None:
        """Any job may enqueue others, so the relays have a turn after each."""
        for attempts in itertools.count(1):
            for relay in relays:
                await relay()
            await self._work(new_handlers(), until=attempts)
            if len(self._attempts) < attempts:
                return

    async def _work(self, handlers: Handlers, until: int | None = None) -> None:
        """Returns once no job can run, or the drain has made `until` attempts."""

        async def take(_count: int) -> list[Job]:
            return [] if len(self._attempts) == until else await self._take()

        worker = Worker(self._engine, take, handlers, 1, stop=None, stop_timeout=GRACE)
        worker.stops_when_idle = True
        await worker.run_for_task(on_cancel=worker.interrupt)

    def _errors(self) -> list[BaseException]:
        errors = (self._raised.get(job, _error_of(job)) for job in self._attempts)
        return [it for it in errors if it is not None]

    async def _never_run(self) -> list[BaseException]:
        return [
            JobFailed(f"job {job.number} is dead without having run: {job.error}", "DEAD")
            for queue in self._queues
            for job in await queue.find(dead_only=True)
            if not job.attempts
        ]

    async def _take(self) -> list[Job]:
        if not (job := await self._next_job()):
            return []
        if len(self._attempts) >= self._max_attempts:
            await job._release()
            raise RuntimeError(
                f"the drain has made {self._max_attempts:,} attempts, and {job!r} is next. A job "
                "may always snooze, fail or enqueue another; otherwise raise max_attempts"
            ) from next(reversed(self._errors()), None)
        self._attempts.append(job)
        self._postponed_at.pop(job.number, None)
        self._postponed_at.pop((job.queue, job.group), None)
        job._on_raised = self._raised.__setitem__
        return [job]

    async def _next_job(self) -> Job | None:
        while not (job := await _take_from(self._queues, wait=0)):
            if not (waits := await self._waits()):
                return await _take_from(await self._queues_with("ready"), wait=PATIENCE)
            first = min(waits, key=self._due_ms)
            self._skipped_ms = max(self._skipped_ms, self._due_ms(first))
            await first.skip()
        return job

    async def _waits(self) -> list[_Wait]:
        """What can be skipped. That is nothing while a job can start soon, since it goes first."""
        # Pauses are read first, so that one that ends meanwhile shows as a ready job.
        pauses = await self._pauses()
        jobs: list[Json] = []
        for queue in await self._queues_with("ready", "delayed", "retrying"):
            jobs += await Search(self._engine.transport, queue.name, {}).scan(body_bytes_max=1)
        if any(map(_can_start_soon, jobs)):
            return []
        return pauses + [self._delay(job) for job in jobs if _has_skippable_delay(job)]

    async def _pauses(self) -> list[_Wait]:
        return [
            _Wait(
                (queue.name, it.name), round(it.left * 1000), partial(queue.resume_group, it.name)
            )
            for queue in await self._queues_with("paused_groups")
            for it in await queue.groups(None, paused_only=True)
            if it.waiting and it.left is not None
        ]

    def _delay(self, job: Json) -> _Wait:
        async def reschedule() -> None:
            body = {"numbers": [job["number"]]}
            await self._engine.transport.call("/v1/queue/reschedule", body, idempotent=False)

        return _Wait(int(job["number"]), int(job.get("left_ms", 0)), reschedule)

    def _due_ms(self, wait: _Wait) -> int:
        return self._postponed_at.setdefault(wait.subject, self._skipped_ms) + wait.left_ms

    async def _queues_with(self, *counts: str) -> list[Queue]:
        """Leaves out the paused ones."""
        return [
            queue
            for queue in self._queues
            if (info := await queue._info())
            and not info["settings"].get("paused")
            and any(int(info[count]) for count in counts)
        ]


async def _take_from(queues: list[Queue], wait: float) -> Job | None:
    for queue in queues:
        if jobs := await queue.take(wait=wait):
            return jobs[0]
    return None


def _can_start_soon(job: Json) -> bool:
    """Passes over a group with a slow rate, which must not end the drain of the others."""
    group = job.get("group_info") or {}
    return job["status"] == "READY" and int(group.get("left_ms", 0)) <= PATIENCE * 1000


def _has_skippable_delay(job: Json) -> bool:
    """A job keeps its delay while its group is paused until a resume, as in a paused queue."""
    group = job.get("group_info") or {}
    is_stopped = group.get("paused") and group.get("left_ms") is None
    return job["status"] in ("DELAYED", "RETRYING") and not is_stopped


def _error_of(job: Job) -> Error | None:
    if _has_failed(job):
        return Error(job._failure or f"{job!r} timed out or was cancelled")
    if job._is_completed and job._is_result_dropped and int(job._taken["job"]["result_kept_ms"]):
        cause = "it is too large or would not survive JSON"
        return JobFailed(f"the result of {job!r} was dropped, since {cause}", "RESULT_DROPPED")
    return None


def _has_failed(job: Job) -> bool:
    return not job._is_completed and (job._failure is not None or job._ended.done())
