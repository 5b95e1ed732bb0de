"""Job queues."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import datetime
from typing import Unpack

from . import _spans
from ._batches import is_small
from ._deadlines import no_deadline
from ._engine import Engine, Link, Remote, brief, remote, writing
from ._groups import GroupInfo, Groups, checked_rate, encode_rate
from ._handlers import TaskHandlers, check_handler
from ._job_refs import JobRef
from ._jobs import Job, JobOptions, NewJob, Submitted, submitted
from ._lost_blocks import check_writable
from ._queue_lists import queue_info
from ._queue_settings import QueueSettings, decode_settings
from ._searches import JobConditions, JobInfo, Matches, Search
from ._take_call import take_jobs
from ._takes import Takes
from ._tasks import Stop
from ._tracing import may_fit_untraced, send_traced, traced
from ._transport import LARGE_BODY, PUT
from ._wire import (
    Data,
    Fence,
    Json,
    Seconds,
    encode_guard,
    from_unix_millis,
    invalid,
    millis,
    present,
    seconds,
)
from ._worker import GRACE, Worker
from .errors import Error

# Jobs with these fields, or with a key that others may have, get a request of their own. Keys and
# batches are judged per request, so its other jobs could change the result. And a shared request is
# retried after a caller has left, so that caller's job could overtake a later one of its group.
UNMERGED = ("replace", "group", "batch", "after")


@dataclass(frozen=True)
class QueueStats:
    """The numbers of a queue's jobs in each state."""

    ready: int
    delayed: int
    blocked: int
    claimed: int
    retrying: int
    dead: int
    held: int = 0
    """Jobs that wait for a batch. They also count as blocked or delayed."""
    halted_groups: int = 0
    """Groups that a dead job blocks."""
    paused_groups: int = 0
    """Their jobs count as blocked."""
    rate_limited_groups: int = 0
    """Groups whose next job waits only for their rate. That job counts as ready."""
    stopping: int = 0
    """Claims that have ended, but keep their places until their handlers have stopped."""


@dataclass(frozen=True)
class BatchProgress:
    """The jobs of a batch. `total` is the sum of the next five numbers."""

    finished: bool
    """It has no unfinished job, or never had one. Its jobs are still counted for an hour."""
    total: int
    done: int
    cancelled: int
    """These count as finished, but make a waiter dead unless it has `even_if_failed`."""
    waiting: int
    claimed: int
    dead: int
    """Each keeps the batch unfinished until it is redriven or deleted."""
    first_dead: int | None
    """The lowest number of a dead job."""
    awaited_by: int
    """The jobs that are held for the batch."""


class Queue(Remote):
    """A queue. Each job is delivered to one worker at a time, until it is completed."""

    def __init__(self, link: Link, name: str) -> None:
        super().__init__(link)
        self.name = name

    async def put(
        self, body: Data, *, guard: Fence | None = None, **options: Unpack[JobOptions]
    ) -> int:
        """Enqueues a job exactly once, and returns its number. See `JobOptions`."""
        return (await self.submit(body, guard=guard, **options)).number

    async def submit(
        self, body: Data, *, guard: Fence | None = None, **options: Unpack[JobOptions]
    ) -> Submitted:
        """Like `put`, and also tells whether its `key` made it a duplicate."""
        with _spans.tracing.put([NewJob(self.name, body, **options)]) as put:
            return await self._put(put, guard)

    def _put_message(self, body: Data, options: JobOptions) -> None:
        """A blocking put whose `key` is used for no other job, so that it may share a request."""
        self._submit_blocking(NewJob(self.name, body, **options), None, key_is_unique=True)

    def _submit_blocking(
        self, job: NewJob, guard: Fence | None, *, key_is_unique: bool = False
    ) -> Submitted:
        engine = self._engine
        check_writable(engine.settings)
        with _spans.tracing.put([job]) as put, engine.direct.calling():
            directly = _put_directly(engine, put, guard, key_is_unique)
            return directly or engine.block(self._put(put, guard, key_is_unique=key_is_unique))

    @remote
    @writing
    async def _put(
        self, put: _spans.Put, guard: Fence | None, *, key_is_unique: bool = False
    ) -> Submitted:
        async def merge(jobs: list[Json]) -> list[Submitted]:
            session = await self._engine.session()
            response, index = await session.puts.submit(self.name, jobs[0])
            return [submitted(response, index)]

        if not _may_merge(put.jobs[0], guard, key_is_unique):
            return (await put_jobs(self._engine, put, guard))[0]
        put.submitted = await send_traced(put.trace, put.jobs, merge)
        return put.submitted[0]

    @remote
    async def take(
        self, count: int = 1, *, wait: Seconds | None = None, timeout: Seconds | None = None
    ) -> list[Job]:
        """Claims up to `count` jobs; none if `wait` passes first.

        The claims end with the session, or after `timeout` seconds without `Job.extend`.
        """
        if count < 1:
            raise invalid("the number of jobs must be positive")
        timeout_ms, wait = millis(timeout, "take: timeout"), seconds(wait, "take: wait")
        return await take_jobs(self._engine, [self.name], count, wait, timeout_ms)

    async def work(
        self,
        handler: Callable[[Job], Awaitable[object]],
        *,
        concurrency: int = 1,
        stop: Stop | None = None,
        stop_timeout: Seconds | None = None,
    ) -> None:
        """Runs `handler` for each job until `stop` is set, and then waits for running jobs.

        Returning completes the job, and any exception fails it. Bytes or text become the result,
        and other values do as JSON. A handler is cancelled with its job. Cancelling this call
        cancels the handlers, and gives each job back once its handler has ended. So does
        `stop_timeout` passing, after which this returns within 2 seconds, even without a server.
        """
        await work(self._engine, [self.name], handler, concurrency, stop, stop_timeout)

    def job(self, number: int) -> JobRef:
        """This queue's job of that number, for its status or result or to cancel it. Makes no call.

        A number of another queue looks like a job that is gone.
        """
        return JobRef(self, number)

    @remote
    async def result(self, number: int, *, wait: Seconds | None = None) -> bytes:
        """Short for `job(number).result(wait)`."""
        return await self.job(number).result(wait)

    @brief
    async def cancel(self, number: int) -> bool:
        """Short for `job(number).cancel()`."""
        return await self.job(number)._cancel()

    @brief
    async def find(
        self,
        *,
        limit: int | None = None,
        finished: bool = False,
        **conditions: Unpack[JobConditions],
    ) -> list[JobInfo]:
        """The jobs that meet all `JobConditions`, oldest first, and at most `limit`.

        That includes jobs that are done and keep their key.

        With `finished`, it searches the done and cancelled jobs that `keep_result` keeps instead,
        the last to finish first. Only `group`, `key` and `body_contains` are allowed then, and the
        last sees the first 100 bytes.
        """
        return await Search(self._engine.transport, self.name, conditions).find(limit, finished)

    @remote
    @writing
    async def cancel_matching(self, **conditions: Unpack[JobConditions]) -> Matches:
        """Cancels the unfinished jobs that meet all `JobConditions`, of which it needs one.

        A job goes before the one that holds it back, with the exceptions in Conclave's guarantees.
        It is atomic only for up to 1,000 jobs, so after an error call it again for the rest.
        """
        return await Search(self._engine.transport, self.name, conditions).cancel()

    @remote
    @writing
    async def redrive_matching(self, **conditions: Unpack[JobConditions]) -> Matches:
        """Requeues the dead jobs that meet all `JobConditions`, as if they had never run.

        It needs a condition; `dead_only=True` selects all. A job whose key another job has stays
        dead, and is `skipped`. Errors are as for `cancel_matching`.
        """
        return await Search(self._engine.transport, self.name, conditions).redrive()

    @brief
    @writing
    async def schedule(
        self,
        name: str,
        body: Data,
        *,
        cron: str | None = None,
        zone: str | None = None,
        every: Seconds | None = None,
        run_missed: bool = False,
        **options: Unpack[JobOptions],
    ) -> list[datetime]:
        """Enqueues a job by `cron` or `every` so many seconds, and returns the next run times.

        Replaces this queue's schedule of this name, so every process may call it at its start.
        Fails with the reason `NAME_IN_USE` if another queue has one of that name.
        """
        request = present(
            name=name, cron=cron, zone=zone, every_ms=millis(every, "schedule: every")
        )
        request |= {"run_missed": run_missed, "job": NewJob(self.name, body, **options)._encoded}
        response = await self._engine.transport.call("/v1/queue/schedule", request)
        return [from_unix_millis(ms) for ms in response["next_ms"]]

    @brief
    @writing
    async def unschedule(self, name: str) -> None:
        """Deletes this queue's schedule of this name. The jobs that it has enqueued remain."""
        if not self.name:
            # The cluster would take it for any queue.
            raise invalid("the name of the queue is empty")
        body = {"name": name, "queue": self.name}
        await self._engine.transport.call("/v1/queue/unschedule", body)

    @brief
    @writing
    async def configure(
        self,
        *,
        attempts: int | None = None,
        backoff: Seconds | None = None,
        max_jobs: int | None = None,
        paused: bool | None = None,
        attempt_timeout: Seconds | None = None,
        keep_result: Seconds | None = None,
        concurrency: int | None = None,
        rate: int | None = None,
        rate_period: Seconds | None = None,
        halt_on_dead: bool | None = None,
        group_concurrency: int | None = None,
        fair: bool | None = None,
        max_backoff: Seconds | None = None,
        jitter_percent: int | None = None,
        max_bytes: int | None = None,
        max_waiting: Seconds | None = None,
        keep_dead: Seconds | None = None,
        burst: int | None = None,
        unordered: bool | None = None,
        group_rate: int | None = None,
        group_rate_period: Seconds | None = None,
        group_burst: int | None = None,
    ) -> None:
        """Changes the given settings for all workers. Zero restores a default.

        `QueueSettings` describes them. `max_waiting` applies to jobs that are enqueued from now on,
        and `keep_dead` to those that die from now on. Both exclude `halt_on_dead`.

        With `halt_on_dead`, a dead job blocks its group until it is redriven, replaced or deleted.
        That is the default, unless the queue is `fair`, has a `group_rate` or has an option that
        excludes it. `group_concurrency` jobs of a group may run at a time. Both apply to jobs that
        are enqueued from now on, and they exclude each other. In a `fair` queue, groups take turns.

        With `unordered`, groups serve only `fair` and `group_concurrency`: a delayed or retrying
        job blocks nothing, and priorities apply within a group. It also applies to jobs that are
        enqueued from now on, and excludes `halt_on_dead`. A group's ordered and unordered jobs do
        not wait for each other.

        `group_rate` limits each group as `rate` limits the queue, and also applies to jobs that
        already wait. A rate without its period is per second.
        """
        settings = present(
            attempts_max=attempts,
            backoff_ms=millis(backoff, "configure: backoff"),
            jobs_max=max_jobs,
            paused=paused,
            bytes_max=max_bytes,
            waiting_ms_max=millis(max_waiting, "configure: max_waiting"),
            dead_ms_max=millis(keep_dead, "configure: keep_dead"),
        )
        policy = present(
            backoff_ms_max=millis(max_backoff, "configure: max_backoff"),
            jitter_percent=jitter_percent,
            attempt_timeout_ms=millis(attempt_timeout, "configure: attempt_timeout"),
            result_kept_ms=millis(keep_result, "configure: keep_result"),
            concurrency_max=concurrency,
            rate_max=checked_rate(rate, "rate"),
            rate_period_ms=millis(rate_period, "configure: rate_period"),
            burst_max=burst,
        )
        ordering = present(
            halt_on_dead=halt_on_dead, group_concurrency=group_concurrency, fair=fair
        )
        group_rate = checked_rate(group_rate, "group_rate")
        period_ms = millis(group_rate_period, "configure: group_rate_period")
        body = present(queue=self.name, settings=settings, policy=policy, ordering=ordering or None)
        body |= present(
            unordered=unordered, group_rate=encode_rate(group_rate, period_ms, group_burst)
        )
        await self._engine.transport.call("/v1/queue/set_policy", body)

    @brief
    async def settings(self) -> QueueSettings | None:
        """The effective settings. Linearizable.

        None if the queue does not exist, because it has no jobs and was not configured.
        """
        info = await self._info()
        return decode_settings(info) if info else None

    @brief
    async def stats(self) -> QueueStats:
        """Counts the jobs. Linearizable."""
        info = await self._info()
        return QueueStats(**{name: int(info.get(name, 0)) for name in QueueStats.__annotations__})

    @brief
    @writing
    async def pause_group(self, group: str, duration: Seconds | None = None) -> None:
        """Starts no job of this group for `duration` seconds, or else until `resume_group`.

        The group need not have jobs. It accepts puts, and its running jobs go on. A pause never
        shortens an earlier one.
        """
        pause_ms = millis(duration, "pause_group: duration")
        await self._groups.configure(group, paused=True, pause_ms=pause_ms)

    @brief
    @writing
    async def resume_group(self, group: str) -> None:
        """Ends any pause of this group, also one that a handler's snooze began."""
        await self._groups.configure(group, paused=False)

    @brief
    @writing
    async def limit_group(
        self,
        group: str,
        *,
        rate: int | None = None,
        rate_period: Seconds | None = None,
        burst: int | None = None,
        concurrency: int | None = None,
    ) -> None:
        """Gives a group its own limits, in place of `group_rate` and `group_concurrency`.

        They also apply to jobs that already wait. Those that are not given stay as they are, and
        zero removes one. `rate_period` and `burst` are kept only while the group has its own rate.
        """
        period_ms = millis(rate_period, "limit_group: rate_period")
        own_rate = encode_rate(checked_rate(rate, "rate"), period_ms, burst)
        await self._groups.configure(group, rate=own_rate, concurrency=concurrency)

    @brief
    async def groups(self, limit: int | None = 50, *, paused_only: bool = False) -> list[GroupInfo]:
        """The groups that have jobs, a pause or limits of their own. The list is no snapshot.

        It has up to `limit`, at most 1,000, with the most waiting jobs first. With None, it has all
        of them, by name.
        """
        if limit is None:
            return await self._groups.by_name(paused_only)
        return await self._groups.largest(limit, paused_only)

    @brief
    async def group(self, group: str) -> GroupInfo | None:
        """One group, or None if it has no jobs, no pause and no limits of its own. Linearizable."""
        return await self._groups.one(group)

    @property
    def _groups(self) -> Groups:
        return Groups(self._engine.transport, self.name)

    async def _info(self) -> Json:
        return await queue_info(self._engine, self.name)


async def work(
    engine: Engine,
    queues: list[str],
    handler: Callable[[Job], Awaitable[object]],
    concurrency: int,
    stop: Stop | None,
    stop_timeout: Seconds | None,
    in_order: bool = False,
) -> None:
    """`Queue.work` for any number of queues."""
    check_handler(handler)
    with no_deadline():
        handlers = TaskHandlers(handler)
    stop_timeout = seconds(stop_timeout, "work: stop_timeout")
    takes = Takes(engine, queues, in_order=in_order)
    worker = Worker(engine, takes.take, handlers, concurrency, stop, stop_timeout, takes.close)
    try:
        await worker.run_for_task(on_cancel=worker.interrupt)
    finally:
        if engine.is_closed:
            await handlers.cancel_all(GRACE)


async def put_jobs(engine: Engine, put: _spans.Put, guard: Fence | None) -> list[Submitted]:
    async def submit(jobs: list[Json]) -> list[Submitted]:
        body = present(jobs=jobs, guard=encode_guard(guard))
        response = await (await engine.session()).execute(PUT, body)
        return [submitted(response, index) for index in range(len(jobs))]

    put.submitted = await send_traced(put.trace, put.jobs, submit)
    return put.submitted


def _may_merge(job: Json, guard: Fence | None, key_is_unique: bool) -> bool:
    has_shared_key = job.get("key") and not key_is_unique
    return guard is None and not has_shared_key and not any(map(job.get, UNMERGED))


def _put_directly(
    engine: Engine, put: _spans.Put, guard: Fence | None, key_is_unique: bool
) -> Submitted | None:
    """Puts a single job by a direct call. Returns None if that is left to the engine."""
    direct = engine.direct
    if len(put.jobs[0]["body"]) > LARGE_BODY:
        return None
    if direct.is_crowded and _may_merge(put.jobs[0], guard, key_is_unique):
        return _put_combined(engine, put)
    return direct.begin(put_jobs(engine, put, guard))[0] if direct.is_free() else None


def _put_combined(engine: Engine, put: _spans.Put) -> Submitted | None:
    [job] = traced(put.trace, put.jobs)
    try:
        place = engine.combiners.submit(job) if is_small(job) else None
    except Error as error:
        if put.trace and may_fit_untraced(error):
            return None
        raise
    if place is None:
        return None
    put.submitted = [submitted(*place)]
    return put.submitted[0]


async def batch_progress(engine: Engine, name: str) -> BatchProgress:
    batch = await engine.transport.call("/v1/queue/show_batch", {"name": name})
    counts = ("total", "done", "cancelled", "waiting", "claimed", "dead", "awaited_by")
    return BatchProgress(
        finished=batch["finished"],
        first_dead=int(batch["first_dead"]) or None,
        **{count: int(batch[count]) for count in counts},
    )
