"""Jobs: new ones, and those that a worker has claimed."""

import asyncio
import itertools
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, NamedTuple, TypedDict, Unpack

from ._claims import StopReason, claim_of, encode_claim
from ._clock import sleep
from ._engine import Engine, Resource, remote
from ._job_state import time_of
from ._progress import Progress
from ._session import Session
from ._tasks import RETRY_PAUSE, log
from ._tracing import send_traced, trace_of
from ._transport import FINISH
from ._wire import (
    Data,
    Fence,
    Json,
    Seconds,
    decode,
    delay_millis,
    due_millis,
    encode,
    encode_guard,
    invalid,
    millis,
    present,
    seconds,
    to_bytes,
)
from .errors import ClaimLost, Error, PermissionDenied, QueueFull

RESULT_BYTES_MAX = 64 * 1024
# How long a job waits for space, and then makes way for others, which may be what frees some.
SPACE_WAIT = 30.0
# The cluster's range for a group snooze, which also holds if it is sent as an ordinary one.
GROUP_SNOOZE_MIN, GROUP_SNOOZE_MAX = 1.0, 86_400.0


class GivenBack(ClaimLost):
    """Ends a handler whose follow-up jobs found no space. That is no failure of its job."""


class Snooze(Exception):
    """Raise it in a handler or task to run again after `delay`, without using an attempt.

    A negative delay, as from a time that has just passed, becomes a millisecond. With `group`, the
    job's whole group is paused for that time; see `Job.snooze`.
    """

    def __init__(self, delay: Seconds, *, group: bool = False) -> None:
        super().__init__(delay)
        self.delay = _snooze_delay(delay, "Snooze: delay")
        self.group = _checked_flag(group)


def _checked_flag(group: bool) -> bool:
    # Elsewhere, `group` is a name.
    if not isinstance(group, bool):
        raise TypeError("group must be True or False, since a job can snooze only its own group")
    return group


def _snooze_delay(delay: Seconds, option: str) -> float:
    # Not zero, which only gives a job back, and is not counted as a snooze.
    if isinstance(delay, int | float | timedelta) and seconds(delay) < 0:
        return 0.001
    delay_millis(delay, option)
    return seconds(delay)


class JobOptions(TypedDict, total=False):
    """The keyword arguments for a new job. Times are seconds or `timedelta`s.

    `delay`, `due` and `priority` say when it runs, and `attempts` and `attempt_timeout` limit its
    runs. Jobs of one `group` start in order. A `key` drops duplicates, or with `replace` keeps the
    latest. A job with `after` waits for all jobs that have that `batch`. A group, key or batch is
    None if there is none, and must not be empty.
    """

    headers: Mapping[str, str]
    """Without a `traceparent`, a job gets that of the running handler's job, or of the span."""
    priority: int
    """Highest first."""
    delay: Seconds
    """At most 20 years."""
    due: datetime
    """It must have a time zone."""
    group: str | None
    """Jobs in a group start in order, by default one at a time, and a dead one halts the rest."""
    key: str | None
    """While a job with this key is unfinished, no other is enqueued.

    If a dead job holds it, the put fails with the reason `KEY_OF_DEAD_JOB` unless it has `replace`.
    """
    keep_key: Seconds
    """How long the `key`, which it needs, stays taken after the job is done."""
    attempt_timeout: Seconds
    keep_result: Seconds
    """How long `Queue.result` can read the result; by default the queue's setting."""
    batch: str | None
    """Adds the job to a batch, which may span queues. Not with `key`, and not in a schedule."""
    after: str | Iterable[str]
    """Holds the job until these batches, at most 16, have no unfinished job.

    Enqueue this job last or in the same call, since a batch without jobs fails with the reason
    `UNKNOWN_BATCH`. It is dead if jobs of a batch were cancelled. Raises `DependencyCycle` if jobs
    could wait for each other. Not with `group`, and not in a schedule.
    """
    allow_empty: bool
    """A batch in `after` that never had a job counts as finished, as for a list without items."""
    even_if_failed: bool
    """It also runs if jobs of the batches in `after` are dead or cancelled; see `Job.awaited`."""
    replace: bool
    """The job with this `key` gets the new body, headers, delay and options, and new attempts.

    It keeps its number and priority, and its key even when it is dead. If it is claimed, it runs
    again however that claim ends. Not with another group than it has, and not with `after`.
    """
    attempts: int
    """The limit of attempts, at least 1; by default the queue's setting."""


def _name(option: str, name: str | None) -> str | None:
    if not isinstance(name, str | None):
        raise invalid(f"the job's {option} must be a string, not {type(name).__name__}")
    # The cluster would take an unset variable for a job without order, deduplication or batch.
    if name == "":
        raise invalid(f"the job's {option} is empty; for none, write {option}=None")
    return name


def _batches(after: str | Iterable[str] | None) -> list[str | None] | None:
    names = [after] if isinstance(after, str) else after or ()
    if not isinstance(names, Iterable):
        advice = "enqueue the jobs with batch=NAME, and this one with after=NAME"
        raise TypeError(f"after takes the names of batches, not {type(after).__name__}; {advice}")
    return [_name("after", it) for it in names] or None


def _attempts(limit: int | None) -> int | None:
    # The cluster would take zero for the queue's setting.
    if isinstance(limit, int) and limit < 1:
        raise invalid("attempts must be at least 1, which means no retry; omit it for the default")
    return limit


# Each option's field and encoding. None is omitted.
_FIELDS: dict[str, tuple[str, Callable[[Any], object]]] = {
    "headers": ("headers", dict),
    "priority": ("priority", lambda it: it),
    "delay": ("delay_ms", lambda it: delay_millis(it, "job: delay")),
    "due": ("due_ms", due_millis),
    "group": ("group", lambda it: _name("group", it)),
    "key": ("key", lambda it: _name("key", it)),
    "keep_key": ("key_kept_ms", lambda it: millis(it, "job: keep_key")),
    "attempt_timeout": ("attempt_timeout_ms", lambda it: millis(it, "job: attempt_timeout")),
    "keep_result": ("result_kept_ms", lambda it: millis(it, "job: keep_result")),
    "batch": ("batch", lambda it: _name("batch", it)),
    # So are these defaults, since the outbox rejects the fields that it lacks.
    "after": ("after", _batches),
    "even_if_failed": ("even_if_failed", lambda it: it or None),
    "replace": ("replace", lambda it: it or None),
    "attempts": ("attempts_max", _attempts),
}


class NewJob:
    """A job to enqueue atomically with others, or with the completion of another."""

    def __init__(self, queue: str, body: Data, **options: Unpack[JobOptions]) -> None:
        allows_empty = options.pop("allow_empty", False)
        if allows_empty and options.get("after") is None:
            raise invalid("allow_empty needs after")
        if not options.keys() <= _FIELDS.keys():
            raise TypeError(f"unknown job options: {', '.join(sorted(options.keys() - _FIELDS))}")
        self._encoded: Json = {"queue": queue, "body": encode(body), "headers": {}}
        for option, value in options.items():
            field, encode_value = _FIELDS[option]
            if (encoded := encode_value(value)) is not None:
                self._encoded[field] = encoded
        if self._encoded.get("key_kept_ms") and "key" not in self._encoded:
            raise invalid("keep_key needs a key")
        if "after" in self._encoded and not allows_empty:
            self._encoded["reject_unknown_batches"] = True


class Submitted(NamedTuple):
    """What became of a job that was enqueued."""

    number: int
    duplicate: bool
    """Whether a job had the `key` already. `number` is then that job's, and none was added."""


def submitted(response: Json, index: int) -> Submitted:
    """For one job of a put request."""
    numbers = response["numbers"]
    # `known` has a number once per duplicate, and only its first job can have been new.
    duplicates = response["known"].count(numbers[index])
    is_duplicate = duplicates > 0 and numbers[index:].count(numbers[index]) <= duplicates
    return Submitted(int(numbers[index]), is_duplicate)


@dataclass(frozen=True, kw_only=True)
class BatchOutcome:
    """What had become of a batch's jobs when it stopped holding a job."""

    done: int
    dead: int
    """Above 0 only for a job with `even_if_failed`."""
    cancelled: int


class JobFields:
    """The content of a claimed job. `attempt` counts from 1. `batch` is empty if it is in none.

    `scheduled_for` is the run time, in UTC, for which a schedule enqueued the job, or else None.
    `awaited` has the outcome of each batch in `after`, by name. One that was unknown when the
    job was enqueued with `allow_empty` is absent.

    `last_attempt` says that the job is dead if this run reports a failure. It can be true in
    several runs, and a job can die without its handler, so read it only where you catch an error.
    `snoozes` counts the job's snoozes with a delay, and `enqueued_at` is in UTC.
    """

    def __init__(self, taken: Json) -> None:
        job = taken["job"]
        self._taken = taken
        self.number = int(taken["number"])
        self.attempt: int = taken["attempt"]
        self.queue: str = job["queue"]
        self.body = decode(job["body"])
        self.headers: dict[str, str] = job["headers"]
        self.priority: int = job["priority"]
        self.group: str = job["group"]
        self.key: str = job["key"]
        self.batch: str = job["batch"]
        self.scheduled_for: datetime | None = time_of(job, "scheduled_ms")
        self.last_attempt: bool = taken["last_attempt"]
        self.snoozes: int = taken["snoozes"]
        self.enqueued_at: datetime | None = time_of(taken, "enqueued_ms")
        self.awaited: dict[str, BatchOutcome] = {
            it["batch"]: BatchOutcome(
                done=int(it["done"]), dead=int(it["dead"]), cancelled=int(it["cancelled"])
            )
            for it in job["awaited"]
        }

    def __repr__(self) -> str:
        return f"<Job {self.number} of {self.queue!r}, attempt {self.attempt}>"


class Job(Resource, JobFields):
    """A claimed job. Reports raise `ClaimLost` or `SessionLost` if the claim has ended.

    Report a job from `Queue.take` even then, since the next one of its group waits for that.
    """

    def __init__(self, engine: Engine, session: Session, taken: Json) -> None:
        Resource.__init__(self, engine)
        JobFields.__init__(self, taken)
        self._session = session
        self._id = claim_of(taken)
        self._claim = encode_claim(self._id)
        # For follow-up jobs. It becomes that of the attempt's span, if there is one.
        self._trace = trace_of(self.headers)
        self._failure: str | None = None
        self._is_completed = self._is_result_dropped = False
        # Set by a test's drain, since nothing else may keep a handler's exception.
        self._on_raised: Callable[[Job, BaseException], None] | None = None
        # Set by the worker that runs it, if there is one.
        self._is_stopping: Callable[[], bool] | None = None
        self._reports = 0
        self._reporting: set[asyncio.Task[None]] = set()
        self._ended: asyncio.Future[None] = engine.loop.create_future()
        # Why the claim has ended. The handler is not told while its own report may be the cause.
        self._claim_end: StopReason | None = None
        # The first one counts. Several threads append, and a lock could deadlock a signal handler.
        self._stop_reasons: list[StopReason] = []
        # These end the handler's waits.
        self._on_stop: set[Callable[[], None]] = set()
        self._progress = Progress(taken["progress"])
        session.claims.add(self._id, self._on_claim_ended)
        if session.loss:
            session.claims.end(self._id)

    @property
    def cancelled(self) -> bool:
        """Whether the job was cancelled, timed out or lost its session. Makes no call."""
        return self._ended.done() or self._session.loss is not None

    @property
    def stop_reason(self) -> StopReason | None:
        """Why the handler should stop, or None. It never changes once it is set. Makes no call.

        It is `cancelled`, `timed_out`, `shutdown` if the worker waits no longer, or else `lost`.
        A handler that returns after it was set does not complete its job.
        """
        if not self._stop_reasons and self._session.loss:
            self._stop_reasons.append("lost")
        return self._stop_reasons[0] if self._stop_reasons else None

    @property
    def progress(self) -> Any:
        """A copy of the last value that this or an earlier attempt has set, or None."""
        return self._progress.get()

    def set_progress(self, value: object) -> None:
        """Sets a JSON value that `JobRef.status` shows and the next attempt receives. Never waits.

        It is saved about a second later, and with a failure, snooze or release. So after a crash,
        the job repeats its last steps. A cluster that lacks space does not save it, which is logged
        once. Raises `InvalidArgument` for more than 1,024 bytes or a NaN, and `TypeError` for a
        type that JSON lacks.
        """
        engine, progress = self._engine, self._progress
        progress.set(value)
        if not progress.is_queued:
            progress.is_queued = True
            engine.post(self._session.progress.add, self._id, progress)

    @remote
    async def wait_cancelled(self, timeout: Seconds | None = None) -> bool:
        """Waits until `cancelled` is set or `timeout` seconds pass, and returns `cancelled`."""
        await asyncio.wait([self._ended], timeout=seconds(timeout, "wait_cancelled: timeout"))
        return self.cancelled

    @remote
    async def complete(
        self, result: Data = b"", *, then: Iterable[NewJob] = (), guard: Fence | None = None
    ) -> None:
        """Completes the job and atomically enqueues `then`, which continue its trace.

        A result over 64 KiB is dropped. If the cluster has no space for `then`, a worker's job
        waits for 30 seconds or until the worker stops. It is then given back, with `ClaimLost`.
        """
        data, jobs = to_bytes(result), list(then)
        for tries in itertools.count(1):
            try:
                return await self._complete(data, jobs, guard)
            except QueueFull as error:
                if self._is_stopping is None or error.metadata.get("cause") != "shared_space":
                    raise
                if tries == 1:
                    log.warning("%s is waiting for space: %s", repr(self), str(error))
                if (is_stopping := self._is_stopping()) or tries * RETRY_PAUSE > SPACE_WAIT:
                    await self.snooze(0 if is_stopping else SPACE_WAIT)
                    message = f"job {self.number} was given back, since there is no space"
                    raise GivenBack(message, "STALE_CLAIMS") from error
            await sleep(RETRY_PAUSE)

    @remote
    async def fail(self, error: str, *, delay: Seconds | None = None, dead: bool = False) -> None:
        """Retries the job after `delay` or the queue's backoff; never, if it is `dead`."""
        delay_ms = delay_millis(delay, "fail: delay")
        self._failure = error = error[:1024].encode(errors="replace").decode()
        nack = present(claim=self._claim, error=error, delay_ms=delay_ms, dead=dead)
        await self._finish({"nacks": [nack]})

    @remote
    async def snooze(self, delay: Seconds = 0, *, group: bool = False) -> None:
        """Gives the job back to run after `delay` seconds, without using an attempt.

        A negative delay becomes a millisecond.

        With `group`, no job of its group starts for that time, which is raised to a second or cut
        to 24 hours. An ordered job keeps its place. Only the job itself is snoozed if it has no
        group, or if the user may not write to the queue.
        """
        await self._snooze(_snooze_delay(delay, "snooze: delay"), _checked_flag(group))

    @remote
    async def extend(self, timeout: Seconds) -> None:
        """A heartbeat: the claim now expires in `timeout` seconds, unless it is extended again."""
        timeout_ms = millis(timeout, "extend: timeout")
        await self._report({"extensions": [{"claim": self._claim, "timeout_ms": timeout_ms}]})

    def _abandon(self) -> None:
        self._engine.cleanups.spawn(self._release())

    async def _release(self) -> None:
        """This keeps the mark of a suspect, which may yet crash a worker."""
        await self._finish({"releases": [self._claim]})

    async def _confirm_stop(self) -> None:
        """Frees the place that an ended claim keeps in its group, or under a concurrency limit."""
        with suppress(Error):
            await self._release()

    async def _snooze(self, delay: float, group: bool) -> None:
        if group:
            delay = min(max(delay, GROUP_SNOOZE_MIN), GROUP_SNOOZE_MAX)
        snooze = present(claim=self._claim, delay_ms=millis(delay), group=group or None)
        await self._finish({"snoozes": [snooze]})

    def _note_stop(self, reason: StopReason) -> None:
        """Runs on any thread."""
        if self.stop_reason is None:
            self._stop_reasons.append(reason)
        for end_wait in self._on_stop.copy():
            end_wait()

    def _cancel(self, reason: StopReason) -> None:
        self._note_stop(reason)
        if not self._ended.done():
            self._ended.set_result(None)

    def _on_claim_ended(self) -> None:
        self._claim_end = self._claim_end or self._session.claims.pop_reason(self._id)
        # The worker's own report also ends the claim. If that fails, this is called again.
        if not self._reports or self._session.loss:
            self._cancel(self._claim_end)

    async def _complete(
        self, result: bytes | None, then: Iterable[NewJob] = (), guard: Fence | None = None
    ) -> None:
        if result is not None and len(result) > RESULT_BYTES_MAX:
            result = None
        self._is_result_dropped = result is None
        report = {"claim": self._claim, "result": encode(result or b""), "dropped": result is None}
        body = present(results=[report], guard=encode_guard(guard))
        jobs = [job._encoded for job in then]
        await self._finish(body | {"jobs": jobs} if jobs else body)

    async def _is_reported(self) -> bool:
        """Waits for the reports in flight, which a later one could overtake."""
        if self._reporting:
            await asyncio.wait(self._reporting)
        return self._reports > 0

    async def _finish(self, body: Json) -> None:
        if "results" not in body and (update := self._progress.update(self._id)):
            body = body | {"progress": [update]}
        # Shielded, since a report that is dropped halfway would leave the job claimed.
        self._reports += 1
        report = self._engine.cleanups.spawn(self._report_last(body))
        self._reporting.add(report)
        report.add_done_callback(self._reporting.discard)
        await asyncio.shield(report)

    async def _report_last(self, body: Json) -> None:
        try:
            await self._report(body)
        except Error as error:
            self._reports -= 1
            if self._claim_end:
                self._on_claim_ended()
            # Only follow-up jobs and guards need a permission while the session holds the claim.
            if isinstance(error, PermissionDenied) and not body.keys() & {"jobs", "guard"}:
                self._session.claims.end(self._id)
                raise self._lost() from error
            # Such a report fails as a whole. A worker confirms the stop once its handler has ended.
            is_atomic = body.keys() & {"jobs", "guard"}
            if isinstance(error, ClaimLost) and is_atomic and self._is_stopping is None:
                await self._confirm_stop()
            raise
        self._is_completed = "results" in body
        self._session.claims.discard(self._id)

    async def _report(self, body: Json) -> None:
        # Follow-up jobs and guards make a request all-or-nothing, so they are never batched. Nor
        # is a second report, whose staleness would look like the first one's.
        if body.keys() == {"results"} and self._reports == 1:
            response, _ = await self._session.results.submit(self.queue, body["results"][0])
        elif body.keys() == {"releases"} and self._reports == 1:
            response, _ = await self._session.releases.submit(self.queue, self._claim)
        else:
            response = await self._execute(body)
            self._session.progress.note_dropped(response)
        if self._id in map(claim_of, response["stale"]):
            self._session.claims.end(self._id)
            raise self._lost()

    async def _execute(self, body: Json) -> Json:
        async def complete(jobs: list[Json]) -> Json:
            return await self._session.execute(FINISH, body | {"jobs": jobs})

        if "jobs" in body:
            return await send_traced(self._trace, body["jobs"], complete)
        if any("group" in it for it in body.get("snoozes", ())):
            return await self._snooze_group(body)
        return await self._session.execute(FINISH, body)

    async def _snooze_group(self, body: Json) -> Json:
        """Snoozes only the job if the group is refused, since the claim has to end either way."""
        try:
            return await self._session.execute(FINISH, body)
        except PermissionDenied as error:
            self._session.warnings.once("snoozing a job without its group: %s", str(error))
        snoozes = [{"claim": it["claim"], "delay_ms": it["delay_ms"]} for it in body["snoozes"]]
        return await self._session.execute(FINISH, body | {"snoozes": snoozes})

    def _lost(self) -> ClaimLost:
        return ClaimLost(f"job {self.number} is no longer claimed", "STALE_CLAIMS")
