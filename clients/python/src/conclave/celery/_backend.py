"""Results and chords, as keys."""

import math
from collections.abc import Callable, Iterable, Iterator
from types import SimpleNamespace
from typing import Any

from celery import states
from celery.backends.base import KeyValueStoreBackend
from celery.exceptions import TimeoutError as ResultTimeout
from kombu.utils.encoding import bytes_to_str

from .. import aio
from .._blocking import Stream
from .._clock import now
from .._engine import Engine
from .._keys import Event, follow, has_revision, key_range
from .._wire import Data, Json, decode, encode, is_transient, revision_of
from ..errors import Error, Unavailable, WaitTimeout
from . import _expiry
from ._urls import Address

PREFIX = "celery/results/"
READS_MAX = 128
# A worker has no better use for its time in an outage than to keep a result from being lost.
STORE_PATIENCE = 600.0


class Backend(KeyValueStoreBackend):
    """Stores results in the cluster of its URL, or without a host in that of a Conclave broker.

    `result_backend_transport_options` takes the options of `conclave.connect`.
    """

    task_keyprefix, group_keyprefix = f"{PREFIX}task/", f"{PREFIX}group/"
    chord_keyprefix = f"{PREFIX}chord/"
    supports_autoexpire = supports_native_join = supports_result_compression = True
    implements_incr = True

    def __init__(self, app: Any, url: str | None = None, **options: Any) -> None:
        super().__init__(app, url=url, **options)
        self._address = Address.parse((url or "").split(";"))
        settings = dict(app.conf.result_backend_transport_options)
        broker = app.connection_for_write()
        if self._address == Address() and str(broker.transport_cls).startswith("conclave"):
            self._address = broker.transport.address
            settings = broker.transport_options | settings
        self._client = self._address.client(settings)
        self._prefix = bytes_to_str(self.task_keyprefix).removesuffix("task/")

    def __reduce__(self, args: Any = (), kwargs: Any = None) -> Any:
        return super().__reduce__(args, {"url": self.url, "expires": self.expires} | (kwargs or {}))

    def as_uri(self, include_password: bool = False) -> str:
        return self._address.url(include_password)

    def exception_safe_to_retry(self, exc: Exception) -> bool:
        return is_transient(exc)

    def get(self, key: bytes) -> bytes | None:
        return self.mget([key])[0]

    def mget(self, keys: list[bytes]) -> list[bytes | None]:
        return self._read(keys)[0]

    def set(self, key: bytes, value: Data) -> None:
        """For groups and the sizes of chords, which a running chord needs."""
        self._write(
            self._chord_result_expires, lambda lease: {"success": [_put(key, value, lease)]}
        )

    def delete(self, key: bytes) -> None:
        self._write(None, lambda _: {"success": [{"request_delete_range": {"key": encode(key)}}]})

    def wait_for(self, task_id: str, **options: Any) -> Any:
        [(_, meta)] = self.get_many([task_id], **options)
        return meta

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: float | None = None,
        interval: float | None = 0.5,
        on_message: Callable[[Json], object] | None = None,
        on_interval: Callable[[], object] | None = None,
        READY_STATES: Any = states.READY_STATES,
        **_: Any,
    ) -> Iterator[tuple[str, Json]]:
        """Watches one unfinished task at a time, so the last result arrives without a delay."""
        pending, end = list(task_ids), now() + (math.inf if timeout is None else timeout)
        while pending:
            keys = [self.get_key_for_task(it) for it in pending]
            try:
                values, revision = self._read(keys, patience=max(end - now(), 2))
            except Unavailable as error:
                raise ResultTimeout(f"The operation timed out: {error}") from error
            ready = self._mget_to_results(values, list(map(str, pending)), READY_STATES)
            for task_id, meta in ready.items():
                if on_message:
                    on_message(meta)
                yield task_id, meta
            if pending := [it for it in pending if str(it) not in ready]:
                self._wait(pending, revision, end, interval or 0.5, on_interval)

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        self.set(self.get_key_for_chord(group_id, "/size"), str(chord_size))

    def on_chord_part_return(self, request: Any, state: str, result: Any, **options: Any) -> None:
        if request.group and request.id and self._completes_chord(request.group, request.id):
            # Celery's own count starts now: this is one of one.
            last = SimpleNamespace(group=request.group, chord={**request.chord, "chord_size": 1})
            super().on_chord_part_return(last, state, result, **options)

    def incr(self, key: bytes) -> int:
        return 1

    def _completes_chord(self, group_id: str, task_id: str) -> bool:
        """Counts each task once, however often it runs.

        The last one stays so until the body is sent, after which Celery deletes the counter.
        """
        suffixes = ("", f"/task/{task_id}", "/size")
        keys = counter, part, _ = [self.get_key_for_chord(group_id, it) for it in suffixes]
        reads = list(map(_get, keys))

        def count(lease: int) -> Json:
            writes = [_put(counter, "", lease), _put(part, "", lease)]
            return {"compare": [has_revision(part, 0)], "success": writes + reads, "failure": reads}

        *_, total, own, size = _found(self._write(self.chord_expires, count, STORE_PATIENCE))
        if not (total and own and size):
            return False
        is_latest: bool = total["mod_revision"] == own["mod_revision"]
        return is_latest and int(total["version"]) == int(decode(size["value"]))

    def _store_result(
        self, task_id: str, result: Any, state: str, traceback: Any, request: Any = None, **_: Any
    ) -> Any:
        """Never overwrites a success. Unlike Celery's check, this is atomic and needs no read."""
        meta = self._get_result_meta(result, state, traceback, request) | {"task_id": task_id}
        key, value, revision = self.get_key_for_task(task_id), self.encode(meta), 0
        ttl = self._chord_result_expires if getattr(request, "chord", None) else self.expires
        # A task reports its retry after sending it, so the next run may have failed by then.
        final = states.READY_STATES if state == states.RETRY else {states.SUCCESS}

        def store(lease: int) -> Json:
            expected, put = has_revision(key, revision), _put(key, value, lease)
            return {"compare": [expected], "success": [put], "failure": [_get(key)]}

        while not (response := self._write(ttl, store, STORE_PATIENCE)).get("succeeded"):
            [current] = _found(response)
            if current and self.decode(decode(current["value"]))["status"] in final:
                break
            revision = int(current["mod_revision"]) if current else 0
        return result

    def _wait(
        self, pending: list[str], revision: int, end: float, interval: float, tick: Any
    ) -> None:
        """Returns when it is worth reading again."""
        if now() >= end:
            raise ResultTimeout("The operation timed out.")
        engine, key = self._client._engine, self.get_key_for_task(pending[-1])
        with Stream(engine.block(_watch(engine, key, revision))) as changes:
            while True:
                try:
                    changes.next(min(interval, max(end - now(), 0)))
                    return
                except Error as error:
                    if error.reason == "REVISION_COMPACTED":
                        return
                    if not isinstance(error, WaitTimeout):
                        raise
                if tick:
                    tick()
                # Another task may have failed.
                if len(pending) > 1 or now() >= end:
                    return

    def _read(
        self, keys: list[bytes], patience: float | None = None
    ) -> tuple[list[bytes | None], int]:
        """The values, and a revision that none of them is older than."""
        engine, responses = self._client._engine, list[Json]()
        for start in range(0, len(keys), READS_MAX):
            txn = {"success": list(map(_get, keys[start : start + READS_MAX]))}
            responses.append(engine.block(_call(engine, txn, patience)))
        found = (it for response in responses for it in _found(response))
        values = [decode(it["value"]) if it else None for it in found]
        return values, min(map(revision_of, responses), default=0)

    def _write(self, ttl: float | None, txn: Callable[[int], Json], patience: float = 0) -> Json:
        engine = self._client._engine
        return engine.block(_expiry.write(engine, self._prefix, ttl, txn, patience))


async def _call(engine: Engine, txn: Json, patience: float | None) -> Json:
    return await engine.transport.call("/v3/kv/txn", txn, patience=patience)


async def _watch(engine: Engine, key: bytes, after: int) -> aio.Stream[Event]:
    """Unlike `Keys.watch`, this makes no call that could fail in an outage."""
    keys = key_range(key, prefix=False)
    return aio.Stream(engine, lambda emit: follow(engine.transport, keys, after, emit))


def _put(key: bytes, value: Data, lease: int) -> Json:
    return {"request_put": {"key": encode(key), "value": encode(value), "lease": lease}}


def _get(key: bytes) -> Json:
    return {"request_range": {"key": encode(key)}}


def _found(response: Json) -> list[Json | None]:
    return [it.get("response_range", {}).get("kvs", [None])[0] for it in response["responses"]]
