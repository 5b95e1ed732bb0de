"""Results and chords, as keys."""

import math
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from types import SimpleNamespace
from typing import Any

from celery import states
from celery._state import get_current_worker_task
from celery.backends.base import KeyValueStoreBackend
from celery.exceptions import TimeoutError as ResultTimeout
from kombu.utils.encoding import bytes_to_str

from .. import aio
from .._blocking import Stream
from .._clock import now
from .._engine import Engine
from .._keys import Event, KeyValue, follow_all, has_revision
from .._tasks import log
from .._wire import Data, Json, decode, encode, is_transient, revision_of
from ..errors import Error, Unavailable, WaitTimeout
from . import _expiry, _main_loop, _reruns
from ._chords import Chord
from ._consuming import as_operational_error
from ._large_values import LargeValues
from ._lazy_headers import LazyHeader
from ._options import BACKEND_OPTIONS, key_prefix, reject_lone_prefix, warn_of_unknown
from ._persistence import is_out_of_space, persist
from ._reports import report
from ._txns import OPERATIONS_MAX, delete, found, get, put
from ._urls import Address

PREFIX = "celery/results/"
CHORD_TTL = 7 * 86_400
# For more results, one watch of the range around them takes the place of a watch for each.
WATCHES_MAX = 500
# A worker has no better use for its time in an outage than to keep a result from being lost.
STORE_TIMEOUT = 600.0
# The minimum retry timeout of all calls, also those that Celery makes while it ends a chord.
_retry_timeout_min = ContextVar("conclave.celery.retry_timeout_min", default=0.0)
# The task of the latest failure that a wait has returned.
_failed_task = ContextVar("conclave.celery.failed_task", default="")


class Backend(KeyValueStoreBackend):
    """Stores results in the cluster of its URL, or without a host in that of a Conclave broker.

    `result_backend_transport_options` takes the options of `conclave.connect`, and
    `global_keyprefix`.
    """

    task_keyprefix, group_keyprefix = f"{PREFIX}task/", f"{PREFIX}group/"
    chord_keyprefix = f"{PREFIX}chord/"
    supports_autoexpire = supports_native_join = supports_result_compression = True
    implements_incr = True

    def __init__(self, app: Any, url: str | None = None, **options: Any) -> None:
        settings = dict(app.conf.result_backend_transport_options)
        # Celery applies the prefix, but does not check it.
        key_prefix(settings)
        warn_of_unknown("result_backend_transport_options", settings, BACKEND_OPTIONS)
        super().__init__(app, url=url, **options)
        self._address = Address.parse((url or "").split(";"))
        broker = app.connection_for_write()
        if str(broker.transport_cls).startswith("conclave"):
            reject_lone_prefix(broker.transport_options, settings)
            if self._address == Address():
                self._address = broker.transport.address
                settings = broker.transport_options | settings
        self._client = self._address.client(settings)
        self._prefix = bytes_to_str(self.task_keyprefix).removesuffix("task/")
        self._large = LargeValues(self)

    def __reduce__(self, args: Any = (), kwargs: Any = None) -> Any:
        return super().__reduce__(args, {"url": self.url, "expires": self.expires} | (kwargs or {}))

    def as_uri(self, include_password: bool = False) -> str:
        return self._address.url(include_password)

    def exception_safe_to_retry(self, exc: Exception) -> bool:
        return is_transient(exc) and not _main_loop.is_current()

    def store_result(self, task_id: str, *args: Any, **options: Any) -> Any:
        return report(task_id, partial(super().store_result, task_id, *args, **options))

    def mark_as_done(self, task_id: str, *args: Any, **options: Any) -> None:
        with _reruns.recording(task_id):
            super().mark_as_done(task_id, *args, **options)

    def mark_as_failure(self, task_id: str, exc: Any, *args: Any, **options: Any) -> None:
        with _reruns.recording(task_id):
            if isinstance(exc, Exception):
                _reruns.raise_unless_outcome(exc)
            report(task_id, partial(super().mark_as_failure, task_id, exc, *args, **options))

    def mark_as_revoked(self, task_id: str, *args: Any, **options: Any) -> None:
        report(task_id, partial(super().mark_as_revoked, task_id, *args, **options))

    def get(self, key: bytes) -> bytes | None:
        return self.mget([key])[0]

    def mget(self, keys: list[bytes]) -> list[bytes | None]:
        with _main_loop.reading():
            return list(map(self._large.resolve_latest, keys, self._read(keys)[0]))

    def set(self, key: bytes, value: Data) -> None:
        stored = self._large.prepare(key, value, self.expires, self._write)
        self._write(self.expires, lambda lease: {"success": [put(key, stored, lease)]})

    def delete(self, key: bytes) -> None:
        # Celery deletes a chord's group even if it has not sent the body.
        if not _is_chord_interrupted():
            self._write(None, lambda _: {"success": [delete(key), self._large.discard_all(key)]})

    def wait_for(self, task_id: str, **options: Any) -> Any:
        [(_, meta)] = self.get_many([task_id], **options)
        # This raises the error of a parent, such as a chord's header, which says more.
        if meta["status"] in states.PROPAGATE_STATES and options.get("on_interval"):
            options["on_interval"]()
        return meta

    def is_cached(self, task_id: str) -> bool:
        """A `ChordError` names the task that has failed only if this is true for it."""
        return task_id == _failed_task.get() or bool(super().is_cached(task_id))

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: float | None = None,
        interval: float | None = 0.5,
        on_message: Callable[[Json], object] | None = None,
        on_interval: Callable[[], object] | None = None,
        max_iterations: int | None = None,
        READY_STATES: Any = states.READY_STATES,
        **_: Any,
    ) -> Iterator[tuple[str, Json]]:
        """Reads the results once, and then watches. An iteration is an `interval` of that."""
        pending = {self.get_key_for_task(it): str(it) for it in task_ids}
        interval, end = interval or 0.5, now() + (math.inf if timeout is None else timeout)
        last = now() + (max_iterations - 1) * interval if max_iterations else math.inf
        for key, stored in self._changes(pending, min(end, last), end, interval, on_interval):
            if key in pending and (value := self._large.resolve(key, stored)):
                meta = self.decode_result(value)
                if meta["status"] in READY_STATES:
                    if meta["status"] in states.PROPAGATE_STATES:
                        _failed_task.set(pending[key])
                    if on_message:
                        on_message(meta)
                    yield pending.pop(key), meta
        if pending and end <= last:
            raise ResultTimeout("The operation timed out.")

    @property
    def chord_ttl(self) -> float:
        """How long a chord may take, and its tasks' results last until then. Zero is forever."""
        own = self.app.conf.get("result_chord_expires")
        own = CHORD_TTL if own is None else self.prepare_expires(own)
        return max(own, self.expires) if own and self.expires else 0

    def _apply_chord_incr(self, header_result_args: Any, body: Any, **_: Any) -> None:
        group_id, results = header_result_args
        # A chain may continue with this chord, and Celery's tracer expects only kombu's error.
        with as_operational_error():
            if LazyHeader.follow(group_id, sys._getframe(1)):
                Chord(self, group_id).open()
            else:
                Chord(self, group_id).start(results)

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        """Called just before the last task of a header is sent."""
        with as_operational_error():
            if (results := LazyHeader.finish(group_id)) is not None:
                Chord(self, group_id).start(results)

    def add_to_chord(self, chord_id: str, result: Any) -> None:
        Chord(self, chord_id).add(result)

    def on_chord_part_return(self, request: Any, state: str, result: Any, **options: Any) -> None:
        if request.group and request.id:
            # For Celery's own count this is one of one. Without the group, it fails the body.
            last = SimpleNamespace(group=request.group, chord={**request.chord, "chord_size": 1})
            send_body = partial(super().on_chord_part_return, last, state, result, **options)
            token = _retry_timeout_min.set(STORE_TIMEOUT)
            _failed_task.set("")
            try:
                with _surviving(f"the end of task {request.id} in its chord", is_final=True):
                    Chord(self, request.group).finish_task(request.id, send_body)
            finally:
                _retry_timeout_min.reset(token)

    def chord_error_from_stack(self, callback: Any, exc: Any = None) -> Any:
        # After a task has failed, the error is that task's own, whatever its type.
        if _is_chord_interrupted() and not _failed_task.get():
            raise
        return super().chord_error_from_stack(callback, exc)

    def incr(self, key: bytes) -> int:
        return 1

    def _store_result(
        self, task_id: str, result: Any, state: str, traceback: Any, request: Any = None, **_: Any
    ) -> Any:
        """Never overwrites a success. Unlike Celery's check, this is atomic and needs no read."""
        meta = self._get_result_meta(result, state, traceback, request) | {"task_id": task_id}
        key, value = self.get_key_for_task(task_id), self.encode(meta)
        ttl = self.chord_ttl if getattr(request, "chord", None) else self.expires
        # A task reports its retry after sending it, so the next run may have failed by then.
        final = states.READY_STATES if state == states.RETRY else {states.SUCCESS}
        is_final = state in states.READY_STATES
        write = partial(self._store, is_final=is_final)
        revision, previous = 0, b""

        def store(lease: int) -> Json:
            expected = has_revision(key, revision)
            writes = [put(key, stored, lease), *self._large.discard(key, previous)]
            return {"compare": [expected], "success": writes, "failure": [get(key)]}

        with _surviving(f"the state {state} of task {task_id}", is_final):
            stored = self._large.prepare(key, value, ttl, write)
            while not (response := write(ttl, store)).get("succeeded"):
                [current] = found(response)
                revision = int(current["mod_revision"]) if current else 0
                previous = decode(current["value"]) if current else b""
                # This write has succeeded, and its response was lost.
                if previous == stored:
                    break
                if self._state_of(key, previous) in final:
                    self._large.abandon(key, stored, write)
                    break
        return result

    def _state_of(self, key: bytes, stored: bytes) -> str | None:
        value = self._large.resolve(key, stored)
        return self.decode(value)["status"] if value else None

    def _changes(
        self, pending: dict[bytes, str], end: float, limit: float, interval: float, tick: Any
    ) -> Iterator[tuple[bytes, bytes | None]]:
        """Yields values, also of other keys, until `end` or until the caller empties `pending`.

        Reads are retried until `limit`.
        """
        engine, next_tick = self._client._engine, now() + interval
        while keys := list(pending):
            try:
                values, revision = self._read(keys, retry_timeout=max(limit - now(), 2))
            except Unavailable as error:
                raise ResultTimeout(f"The operation timed out: {error}") from error
            yield from zip(keys, values, strict=True)
            if not pending or now() >= end:
                return
            with Stream(engine.block(_watch(engine, list(pending), revision))) as changes:
                while pending:
                    try:
                        event = changes.next(max(min(next_tick, end) - now(), 0))
                    except WaitTimeout:
                        pass
                    except Error as error:
                        if error.reason != "REVISION_COMPACTED":
                            raise
                        break
                    else:
                        yield event.key, event.value
                    # The watch may be behind, so only a read can tell that the time is up.
                    if now() >= end:
                        break
                    if now() >= next_tick:
                        next_tick = now() + interval
                        if tick:
                            tick()

    def _read(
        self, keys: list[bytes], retry_timeout: float | None = None
    ) -> tuple[list[bytes | None], int]:
        """The values, and a revision that none of them is older than."""
        engine, responses = self._client._engine, list[Json]()
        # A chord's end must outlast an outage, but not a shutdown.
        outage = _retry_timeout_min.get()
        for start in range(0, len(keys), OPERATIONS_MAX):
            txn = {"success": list(map(get, keys[start : start + OPERATIONS_MAX]))}
            call = partial(engine.call, "/v3/kv/txn", txn, None if outage else retry_timeout)
            responses.append(engine.direct.run(persist(call, outage)))
        stored = (it for response in responses for it in found(response))
        values = [decode(it["value"]) if it else None for it in stored]
        return values, min(map(revision_of, responses), default=0)

    def _scan(self, prefix: bytes) -> list[KeyValue]:
        scan = partial(self._client.keys.scan, prefix)
        return self._client._engine.block(persist(scan, _retry_timeout_min.get()))

    def _store(self, ttl: float | None, txn: Callable[[int], Json], is_final: bool = True) -> Json:
        """In a worker, this outlasts outages. A web request must not wait for so long."""
        outage = STORE_TIMEOUT if _main_loop.is_in_worker() else 0
        # The main loop's reports are stored one at a time, so none may wait while others could go.
        waits_for_space = is_final and get_current_worker_task() is not None
        return self._write(ttl, txn, outage, STORE_TIMEOUT if waits_for_space else 0)

    def _write(
        self, ttl: float | None, txn: Callable[[int], Json], outage: float = 0, space: float = 0
    ) -> Json:
        engine, outage = self._client._engine, max(outage, _retry_timeout_min.get())
        write = partial(_expiry.write, engine, self._prefix, ttl, txn)
        return engine.direct.run(persist(write, outage, space))


def _is_chord_interrupted() -> bool:
    """Whether Celery is handling an error at a chord's end that the task's next run can repair."""
    is_ending_chord = bool(_retry_timeout_min.get())
    return is_ending_chord and _reruns.is_possible() and _reruns.is_temporary(sys.exception())


@contextmanager
def _surviving(subject: str, is_final: bool) -> Iterator[None]:
    """Drops a write if Celery would otherwise fail the task, or leave its report unfinished."""
    try:
        yield
    except Error as error:
        if is_out_of_space(error):
            is_dropped = not (is_final and _reruns.is_possible())
        else:
            is_dropped = not is_final and _reruns.is_temporary(error) and _reruns.running_task()
        if not is_dropped:
            raise
        log.error("failed to store %s: %s", subject, error)


async def _watch(engine: Engine, keys: list[bytes], after: int) -> aio.Stream[Event]:
    """Watches at least these keys. Unlike `Keys.watch`, this cannot fail in an outage."""
    if len(keys) <= WATCHES_MAX:
        ranges = [{"key": encode(key)} for key in keys]
    else:
        ranges = [{"key": encode(min(keys)), "range_end": encode(max(keys) + b"\0")}]
    return aio.Stream(engine, lambda emit: follow_all(engine.transport, ranges, after, emit))
