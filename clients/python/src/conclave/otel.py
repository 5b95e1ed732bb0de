"""OpenTelemetry spans for puts and workers. Needs the extra `otel`."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress

from opentelemetry import context, trace
from opentelemetry.trace import Link, Span, SpanContext, SpanKind, StatusCode, TracerProvider
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from . import _spans
from ._error_text import describe
from ._jobs import Job, NewJob
from ._tracing import PARENT, STATE, TraceContext, trace_of
from .errors import Error

__all__ = ["instrument", "uninstrument"]

_W3C = TraceContextTextMapPropagator()


def instrument(tracer_provider: TracerProvider | None = None) -> None:
    """Gives each put a producer span, and each attempt of a worker a consumer span.

    Applies to all clients of the process, and replaces an earlier call. The default provider is the
    global one, which may be set later. Jobs carry W3C trace context, whatever the global
    propagator is.
    """
    _spans.tracing = _Spans(trace.get_tracer("conclave", tracer_provider=tracer_provider))


def uninstrument() -> None:
    """Starts no more spans. Handlers still pass on the trace context of their jobs."""
    _spans.tracing = _spans.Tracing()


class _Spans(_spans.Tracing):
    def __init__(self, tracer: trace.Tracer) -> None:
        self._tracer = tracer

    @contextmanager
    def put(self, jobs: Iterable[NewJob]) -> Iterator[_spans.Put]:
        with super().put(jobs) as put:
            own = [job["headers"] for job in put.jobs if PARENT in job["headers"]]
            # The conventions call it a producer only if a job carries its context.
            kind = SpanKind.PRODUCER if len(own) < len(put.jobs) else SpanKind.CLIENT
            queues = {job["queue"] for job in put.jobs}
            queue = queues.pop() if len(queues) == 1 else None
            count = {} if len(put.jobs) == 1 else {"messaging.batch.message_count": len(put.jobs)}
            links = [_extract(trace_of(headers)) for headers in own]
            with self._span("send", queue, kind, None, links, count) as span:
                put.trace = _inject(span) or put.trace
                yield put
                if len(put.submitted) == 1:
                    span.set_attribute("messaging.message.id", str(put.submitted[0].number))

    @contextmanager
    def attempt(self, job: Job) -> Iterator[None]:
        # An invalid parent starts a trace, and hides the span in which the worker was started.
        origin = _extract(job._trace)
        parent = trace.set_span_in_context(trace.NonRecordingSpan(origin))
        attributes: dict[str, str | int] = {
            "messaging.message.id": str(job.number),
            "messaging.conclave.attempt": job.attempt,
        }
        kind = SpanKind.CONSUMER
        with self._span("process", job.queue, kind, parent, [origin], attributes) as span:
            job._trace = _inject(span) or job._trace
            with super().attempt(job):
                yield
            if job._failure is not None:
                _fail(span, "_OTHER", job._failure)
            elif job.cancelled and not job._reports:
                _fail(span, "STALE_CLAIMS", "the job was cancelled, or its claim was lost")

    @contextmanager
    def _span(
        self,
        operation: str,
        queue: str | None,
        kind: SpanKind,
        parent: context.Context | None,
        links: list[SpanContext],
        attributes: Mapping[str, str | int],
    ) -> Iterator[Span]:
        """The current span of a block, which fails with any exception."""
        attributes = {
            "messaging.system": "conclave",
            "messaging.operation.name": operation,
            "messaging.operation.type": operation,
            **({"messaging.destination.name": queue} if queue else {}),
            **attributes,
        }
        name = f"{operation} {queue}" if queue else operation
        valid = [Link(link) for link in links if link.is_valid]
        span = self._tracer.start_span(name, parent, kind, attributes, valid)
        token = context.attach(trace.set_span_in_context(span, parent))
        is_finalized = False
        try:
            yield span
        except BaseException as error:
            is_finalized = isinstance(error, GeneratorExit)
            _record(span, error)
            raise
        finally:
            # A pending task is finalized in another context, where detaching logs an error.
            if not is_finalized:
                context.detach(token)
            span.end()


def _extract(carried: TraceContext | None) -> SpanContext:
    if carried is None:
        return trace.INVALID_SPAN_CONTEXT
    headers = {PARENT: carried.parent} | ({STATE: carried.state} if carried.state else {})
    return trace.get_current_span(_W3C.extract(headers)).get_span_context()


def _inject(span: Span) -> TraceContext | None:
    headers: dict[str, str] = {}
    _W3C.inject(headers, trace.set_span_in_context(span))
    return trace_of(headers)


def _record(span: Span, error: BaseException) -> None:
    reason = error.reason if isinstance(error, Error) else ""
    _fail(span, reason or type(error).__qualname__, describe(error))
    # An exception that cannot be printed must not be replaced with another.
    with suppress(BaseException):
        span.record_exception(error)


def _fail(span: Span, kind: str, description: str) -> None:
    span.set_attribute("error.type", kind)
    # Lone surrogates could not be exported.
    span.set_status(StatusCode.ERROR, description.encode(errors="replace").decode())
