"""The trace context around puts and attempts, where `conclave.otel` adds its spans.

Both are entered by the caller or the handler. On the engine's thread, an exporter that blocks
would stop the renewals.
"""

from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass, field

from ._jobs import Job, NewJob, Submitted
from ._tracing import TraceContext
from ._wire import Json

_inherited = ContextVar[TraceContext | None]("conclave.trace", default=None)


@dataclass
class Put:
    """One call that enqueues jobs. It sets `submitted` if it succeeds."""

    jobs: list[Json]
    trace: TraceContext | None
    submitted: list[Submitted] = field(default_factory=list)


class Tracing:
    """Passes on the context of a handler's job unchanged."""

    def put(self, jobs: Iterable[NewJob]) -> AbstractContextManager[Put]:
        return nullcontext(Put([job._encoded for job in jobs], _inherited.get()))

    def attempt(self, job: Job) -> AbstractContextManager[None]:
        # A job without a context must also hide that of a handler that started this worker.
        return nullcontext() if job._trace is _inherited.get() else _inheriting(job._trace)


tracing = Tracing()


@contextmanager
def _inheriting(trace: TraceContext | None) -> Iterator[None]:
    # Not `reset`, since a pending task may be finalized in another context.
    previous = _inherited.get()
    _inherited.set(trace)
    try:
        yield
    finally:
        _inherited.set(previous)
