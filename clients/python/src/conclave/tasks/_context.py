"""Tells a running task about its job."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import KW_ONLY, dataclass, field
from datetime import datetime
from typing import Any

from .._claims import StopReason
from .._jobs import BatchOutcome, Job
from .._progress import Progress


@dataclass(frozen=True)
class Context:
    """The job of a running task. `attempt` counts from 1. Inline, `number` is 0."""

    number: int
    attempt: int
    queue: str
    headers: Mapping[str, str]
    scheduled_for: datetime | None = None
    """The time for which a periodic task was due."""
    _job: Job | None = field(default=None, repr=False, compare=False)
    _: KW_ONLY
    group: str = ""
    key: str = ""
    last_attempt: bool = False
    """Whether the job is dead if this run fails; see `Job`. Inline it is true: nothing retries."""
    snoozes: int = 0
    """How often the job was snoozed with a delay."""
    enqueued_at: datetime | None = None
    """In UTC."""
    _inline_progress: Progress = field(default_factory=Progress, repr=False, compare=False)

    @property
    def cancelled(self) -> bool:
        """Whether the job was cancelled, timed out or lost its session. Makes no call."""
        return self._job is not None and self._job.cancelled

    @property
    def stop_reason(self) -> StopReason | None:
        """Why the task should stop, or None, as in `Job.stop_reason`. Makes no call."""
        return self._job.stop_reason if self._job else None

    @property
    def awaited(self) -> Mapping[str, BatchOutcome]:
        """The outcomes of the batches in `after`, as in `Job.awaited`. Inline, there are none."""
        return self._job.awaited if self._job else {}

    @property
    def progress(self) -> Any:
        """A copy of the last value that this or an earlier attempt has set, or None."""
        return self._job.progress if self._job else self._inline_progress.get()

    def set_progress(self, value: object) -> None:
        """As `Job.set_progress`. Inline, the value is checked and kept for this run."""
        if self._job:
            self._job.set_progress(value)
        else:
            self._inline_progress.set(value)


def context_of(job: Job) -> Context:
    return Context(
        job.number,
        job.attempt,
        job.queue,
        job.headers,
        job.scheduled_for,
        job,
        group=job.group,
        key=job.key,
        last_attempt=job.last_attempt,
        snoozes=job.snoozes,
        enqueued_at=job.enqueued_at,
    )


_current = ContextVar[Context]("conclave.task")


def current() -> Context:
    """The job of the running task. Raises `LookupError` in a function that was called directly."""
    try:
        return _current.get()
    except LookupError:
        raise LookupError("no task is running; enqueue it, perhaps in `app.inline()`") from None


@contextmanager
def running(context: Context) -> Iterator[None]:
    token = _current.set(context)
    try:
        yield
    finally:
        _current.reset(token)


def enter(context: Context) -> None:
    """`running` for an asyncio task, whose context ends with it."""
    _current.set(context)
