"""Runs the jobs of queues now, for a test that cannot wait for delays and backoffs.

An ordinary worker runs one job at a time. Whenever none is ready, the drain skips ahead to the one
that is due next. It counts the time that it has skipped, to keep the order of production: a job
that always snoozes for an hour runs 24 times before one with a delay of a day.
"""

from dataclasses import dataclass

from ._handlers import Handlers
from ._jobs import Job
from ._queues import Queue
from ._searches import Search
from ._wire import Json
from ._worker import GRACE, Worker
from .errors import Error

# How long to wait for a ready job that a queue's rate or concurrency withholds.
PATIENCE = 2.0


@dataclass(frozen=True, kw_only=True)
class Drained:
    """What a drain has done. An attempt that snoozed is neither completed nor failed."""

    completed: int
    failed: int
    """Failed attempts, whether or not their jobs completed later."""
    errors: list[BaseException]
    """What the handlers raised, in order, and an `Error` for each attempt that failed otherwise."""
    remaining: int
    """Unfinished jobs that could not run, such as blocked ones. Dead jobs do not count."""


class Drain:
    """For queues of one client. All but `run` is called on the engine's loop."""

    def __init__(self, queues: list[Queue], max_attempts: int) -> None:
        self._queues, self._max_attempts = queues, max_attempts
        self._engine = queues[0]._engine
        self._attempts: list[Job] = []
        self._raised: dict[Job, BaseException] = {}
        self._skipped_ms = 0
        # For each waiting job's number, `_skipped_ms` when its wait began.
        self._postponed_at: dict[int, int] = {}

    async def run(self, handlers: Handlers) -> Drained:
        worker = Worker(self._engine, self._take, handlers, 1, stop=None, stop_timeout=GRACE)
        worker.stops_when_idle = True
        await worker.run_for_task(on_cancel=worker.interrupt)
        stats = [await queue.stats() for queue in self._queues]
        return Drained(
            completed=sum(job._is_completed for job in self._attempts),
            failed=sum(map(_has_failed, self._attempts)),
            errors=self._errors(),
            remaining=sum(
                it.ready + it.delayed + it.blocked + it.claimed + it.retrying for it in stats
            ),
        )

    def _errors(self) -> list[BaseException]:
        return [
            self._raised.get(job, Error(job._failure or f"{job!r} timed out or was cancelled"))
            for job in self._attempts
            if job in self._raised or _has_failed(job)
        ]

    async def _take(self, _count: int) -> list[Job]:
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
        job._on_raised = self._raised.__setitem__
        return [job]

    async def _next_job(self) -> Job | None:
        while not (job := await _take_from(self._queues, wait=0)):
            first = await self._due_next()
            if not first or first["status"] == "READY":
                return await _take_from(await self._queues_with("ready"), wait=PATIENCE)
            self._skipped_ms = max(self._skipped_ms, self._due_ms(first))
            body = {"numbers": [first["number"]]}
            await self._engine.transport.call("/v1/queue/reschedule", body, idempotent=False)
        return job

    async def _due_next(self) -> Json | None:
        """A ready job, or else the one whose delay ends first."""
        jobs: list[Json] = []
        for queue in await self._queues_with("ready", "delayed", "retrying"):
            jobs += await Search(self._engine.transport, queue.name, {}).scan(body_bytes_max=1)
        waiting = [job for job in jobs if job["status"] in ("READY", "DELAYED", "RETRYING")]
        return min(waiting, key=self._due_ms, default=None)

    def _due_ms(self, job: Json) -> int:
        since = self._postponed_at.setdefault(int(job["number"]), self._skipped_ms)
        return 0 if job["status"] == "READY" else since + int(job.get("left_ms", 0))

    async def _queues_with(self, *statuses: str) -> list[Queue]:
        """Leaves out the paused ones."""
        return [
            queue
            for queue in self._queues
            if (info := await queue._info())
            and not info["settings"].get("paused")
            and any(int(info[status]) for status in statuses)
        ]


async def _take_from(queues: list[Queue], wait: float) -> Job | None:
    for queue in queues:
        if jobs := await queue.take(wait=wait):
            return jobs[0]
    return None


def _has_failed(job: Job) -> bool:
    return not job._is_completed and (job._failure is not None or job._ended.done())
