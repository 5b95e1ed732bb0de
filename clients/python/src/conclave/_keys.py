"""Keys and watches, through the etcd API."""

import math
import operator
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import TypeVar

from ._engine import Remote, brief, remote, writing
from ._streams import Emit, Stream
from ._transport import Transport
from ._wire import (
    Data,
    Fence,
    Json,
    Seconds,
    decode,
    encode,
    encode_guard,
    invalid,
    revision_of,
    seconds,
    to_bytes,
)
from .errors import Conflict, Error

Key = TypeVar("Key", str, bytes, Data)
PAGE = 1000


@dataclass(frozen=True)
class KeyValue:
    """A key. `revision` is that of its last change, and `lease` is 0 if it is permanent."""

    key: bytes
    value: bytes
    revision: int
    create_revision: int
    version: int
    lease: int


@dataclass(frozen=True)
class Event:
    """A change of a key. `value` is None if it was deleted."""

    key: bytes
    value: bytes | None
    revision: int


class Keys(Remote):
    """The key-value store. Reads are linearizable.

    Writes have no request ID, so they are never repeated: after a failure with
    `may_have_applied`, read the key or use `if_revision`.
    """

    @brief
    async def get(self, key: Data) -> KeyValue | None:
        """The key, or None if it does not exist."""
        found, _ = await read(self._engine.transport, key_range(key, prefix=False))
        return found[0] if found else None

    @brief
    async def scan(
        self,
        prefix: Data,
        *,
        start: Data | None = None,
        end: Data | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> list[KeyValue]:
        """The keys with this prefix at one revision, sorted by their bytes.

        `start` and `end` are whole keys, and select `start <= key < end` in either order. With
        `reverse`, the highest key comes first. `limit` applies last.
        """
        if limit is not None and operator.index(limit) < 1:
            raise invalid("the limit must be positive")
        if (keys := _bounded_range(prefix, start, end)) is None:
            return []
        return (await read(self._engine.transport, keys, limit or math.inf, reverse))[0]

    @brief
    @writing
    async def put(
        self,
        key: Data,
        value: Data,
        *,
        if_revision: int | None = None,
        ttl: Seconds | None = None,
        ephemeral: bool = False,
        guard: Fence | None = None,
    ) -> int:
        """Writes a key, and returns the revision.

        Raises `Conflict` unless the key has `if_revision`; 0 means that it must not exist. The
        key is deleted after `ttl` seconds (at least 2), or with the session if it is `ephemeral`.
        """
        put: Json = {"key": encode(key), "value": encode(value)}
        ttl = seconds(ttl, "keys.put: ttl")
        if ttl is not None and (ephemeral or not 0 < ttl < math.inf):
            raise invalid("a TTL must be positive, and excludes `ephemeral`")
        if ephemeral:
            put["lease"] = (await self._engine.session(for_ephemeral=True)).id
        elif ttl:
            lease = await self._engine.transport.call("/v3/lease/grant", {"TTL": math.ceil(ttl)})
            put["lease"] = lease["ID"]
        expected = [] if if_revision is None else [has_revision(key, if_revision)]
        return revision_of(await self._write(expected, [{"request_put": put}], guard))

    @brief
    @writing
    async def delete(self, key: Data, *, prefix: bool = False, guard: Fence | None = None) -> int:
        """Deletes a key, or all with this prefix, and returns their number."""
        if not key:
            raise invalid("the key or prefix to delete is empty")
        response = await self._write([], [{"request_delete_range": key_range(key, prefix)}], guard)
        return int(response["responses"][0]["response_delete_range"].get("deleted", 0))

    @brief
    @writing
    async def commit(
        self,
        *,
        put: Mapping[Key, Data] | None = None,
        delete: Iterable[Data] = (),
        if_revisions: Mapping[Key, int] | None = None,
        guard: Fence | None = None,
    ) -> int:
        """Puts and deletes keys atomically, on conditions as in `put`. Returns the revision."""
        if isinstance(delete, str | bytes):
            raise TypeError("`delete` must be a list of keys")
        writes: list[Json] = [{"request_delete_range": {"key": encode(key)}} for key in delete]
        for key, value in (put or {}).items():
            writes.append({"request_put": {"key": encode(key), "value": encode(value)}})
        expected = [has_revision(*condition) for condition in (if_revisions or {}).items()]
        return revision_of(await self._write(expected, writes, guard))

    @remote
    async def watch(
        self, key: Data, *, prefix: bool = False, after: int | None = None
    ) -> Stream[Event]:
        """Streams every change after this call or the revision `after`, in order and once.

        The stream fails with the reason `REVISION_COMPACTED` if changes are no longer available,
        also because the cluster came back empty or restored. Read the keys again then.
        """
        transport, keys = self._engine.transport, key_range(key, prefix)
        current = await transport.call("/v3/kv/range", keys | {"count_only": True})
        start = revision_of(current) if after is None else after
        seen = current["header"]
        return Stream(self._engine, lambda emit: follow(transport, keys, start, emit, seen))

    async def _write(self, expected: list[Json], writes: list[Json], guard: Fence | None) -> Json:
        transport, txn = self._engine.transport, {"compare": expected, "success": writes}
        if guard is None:
            response = await transport.call("/v3/kv/txn", txn, idempotent=False)
        else:
            body = {"guard": encode_guard(guard), "txn": txn}
            written = await transport.call("/v1/keys/write", body, idempotent=False)
            response = written["txn"] | {"header": written["header"]}
        if not response.get("succeeded"):
            raise Conflict("a key does not have the expected revision", "NOT_EXPECTED")
        return response


def key_range(key: Data, prefix: bool) -> Json:
    start = to_bytes(key)
    if not prefix:
        return {"key": encode(start)}
    return {"key": encode(start or b"\0"), "range_end": encode(_prefix_end(start) or b"\0")}


def _prefix_end(prefix: bytes) -> bytes | None:
    """The lowest key above all with this prefix, if there is one."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else None


def _bounded_range(prefix: Data, start: Data | None, end: Data | None) -> Json | None:
    """None if it is empty, since the API gives some empty ranges another meaning."""
    low = max(to_bytes(it) for it in (b"\0", prefix, start) if it is not None)
    ends = [to_bytes(it) for it in (_prefix_end(to_bytes(prefix)), end) if it is not None]
    if ends and min(ends) <= low:
        return None
    return {"key": encode(low), "range_end": encode(min(ends, default=b"\0"))}


def has_revision(key: Data, revision: int) -> Json:
    return {"key": encode(key), "target": "MOD", "result": "EQUAL", "mod_revision": revision}


async def read(
    transport: Transport, keys: Json, limit: float = math.inf, reverse: bool = False
) -> tuple[list[KeyValue], int]:
    """Reads a range in pages, and returns it with its revision."""
    found: list[KeyValue] = []
    request: Json = keys | ({"sort_order": "DESCEND"} if reverse else {})
    while True:
        request["limit"] = min(limit - len(found), PAGE)
        page = await transport.call("/v3/kv/range", request)
        request.setdefault("revision", revision_of(page))
        found += map(_key_value, page.get("kvs", []))
        if not page.get("more") or len(found) == limit:
            return found, request["revision"]
        if reverse:
            request["range_end"] = encode(found[-1].key)
        else:
            request["key"] = encode(found[-1].key + b"\0")


async def follow(
    transport: Transport, keys: Json, after: int, emit: Emit[Event], seen: Json | None = None
) -> None:
    """Emits the changes after a revision, resuming on another server if necessary.

    `seen` is the header of an earlier response, if `after` may be a future revision.
    """
    await follow_all(transport, [keys], after, emit, seen)


async def follow_all(
    transport: Transport,
    ranges: list[Json],
    after: int,
    emit: Emit[Event],
    seen: Json | None = None,
) -> None:
    """`follow` for several ranges, on one connection. Only each range's changes are in order."""
    watches = [_Watch(transport, keys, after, seen) for keys in ranges]

    async def deliver(message: Json) -> None:
        if int(message.get("compact_revision", 0)):
            raise Error("changes were compacted before they were read", "REVISION_COMPACTED")
        if message.get("canceled"):
            raise _cancellation(transport, message.get("cancel_reason", ""))
        # A stream numbers its watches from zero.
        await watches[int(message.get("watch_id", 0))].deliver(message, emit)

    await transport.stream("/v3/watch", [{"create_request": it.request} for it in watches], deliver)


class _Watch:
    """Keeps `request` at the revision from which a new stream must resume."""

    def __init__(self, transport: Transport, keys: Json, after: int, seen: Json | None) -> None:
        self.request = keys | {"start_revision": after + 1, "progress_notify": True}
        self._transport, self._keys = transport, keys
        self._cluster = seen and seen.get("cluster_id")
        self._reached = int(seen["revision"]) if seen else after

    async def deliver(self, message: Json, emit: Emit[Event]) -> None:
        request = self.request
        if message.get("created"):
            await self._check_history(message)
        self._reached = max(self._reached, revision_of(message))
        if events := [_event(event) for event in message.get("events", [])]:
            await emit(events)
            request["start_revision"] = events[-1].revision + 1
        elif not message.get("created"):
            request["start_revision"] = max(request["start_revision"], revision_of(message) + 1)

    async def _check_history(self, created: Json) -> None:
        if self._is_behind(created):
            # A member may merely lag, which a linearizable read rules out.
            current = await self._transport.call("/v3/kv/range", self._keys | {"count_only": True})
            if self._is_behind(current):
                raise Error("the cluster has lost its history", "REVISION_COMPACTED")

    def _is_behind(self, response: Json) -> bool:
        is_other = self._cluster and self._cluster != response["header"].get("cluster_id")
        return bool(is_other) or revision_of(response) < self._reached


def _cancellation(transport: Transport, reason: str) -> Error:
    """A watch that is refused has only the text of the error."""
    code = 7 if "permission denied" in reason else 16 if "auth token" in reason else 0
    return transport.stream_error({"code": code, "message": reason.rpartition("desc = ")[2]})


def _key_value(kv: Json) -> KeyValue:
    numbers = (int(kv.get(it, 0)) for it in ("mod_revision", "create_revision", "version", "lease"))
    return KeyValue(decode(kv["key"]), decode(kv.get("value", "")), *numbers)


def _event(event: Json) -> Event:
    kv = _key_value(event["kv"])
    return Event(kv.key, None if event.get("type") == "DELETE" else kv.value, kv.revision)
