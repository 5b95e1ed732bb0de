"""Counts the tasks of a chord, and lets one run at a time end it."""

import time
from collections.abc import Callable
from functools import partial
from typing import Any
from uuid import uuid4

from celery.result import GroupResult

from .._keys import has_revision, key_range
from .._wire import Json, decode, encode
from ._txns import OPERATIONS_MAX, delete, exists, found, get, put

# How long a run that dies while it sends the body delays the next one.
CLAIM_TTL = 60
# How long a repeated task can tell an ended chord from an expired one.
ENDED, ENDED_TTL = b"ended", 86_400


class Chord:
    """Celery's saved group exists while the chord runs. The other keys are our own."""

    def __init__(self, backend: Any, group_id: str) -> None:
        self._backend, self._ttl = backend, backend.chord_ttl
        self._store: Callable[[float | None, Callable[[int], Json]], Json] = backend._store
        self._group = backend.get_key_for_group(group_id)
        self._prefix: bytes = backend.get_key_for_chord(group_id, "/")
        self._end = backend.get_key_for_chord(group_id, ".end")
        self._count, self._size = self._prefix + b"count", self._prefix + b"size"
        self._parts = self._prefix + b"task/"
        self._reads = [get(self._group, keys_only=True), get(self._count), get(self._size)]

    def start(self, header: GroupResult) -> None:
        group, size = self._backend.encode({"result": header.as_tuple()}), str(_size(header))

        def save(lease: int) -> Json:
            writes = [put(self._group, group, lease), put(self._size, size, lease)]
            # A frozen chord has the same ID each time that it is sent.
            return {"success": [*writes, delete(self._end)]}

        self._backend._write(self._ttl, save)

    def finish_task(self, task_id: str, send_body: Callable[[], object]) -> None:
        """Counts a task once. If the chord is complete or expired, calls `send_body` once."""
        part = self._parts + str(task_id).encode()

        def count(lease: int) -> Json:
            writes = [put(self._count, "", lease), put(part, "", lease)]
            is_new = [has_revision(part, 0), exists(self._group)]
            return {"compare": is_new, "success": writes + self._reads, "failure": self._reads}

        is_saved, is_complete = _progress(self._store(self._ttl, count))
        if (is_complete or not is_saved) and (claimed := self._claim()):
            is_saved, is_complete = _progress(claimed)
            # Celery deletes the group after it has sent the body, and that run may have died then.
            if is_saved or not is_complete:
                send_body()
            self._clean_up()

    def _claim(self) -> Json | None:
        """Waits for an overlapping run, since that may die. None if the chord has ended."""
        token = uuid4().bytes
        reads = [get(self._end), *self._reads]

        def claim(lease: int) -> Json:
            writes, is_free = [put(self._end, token, lease)], has_revision(self._end, 0)
            return {"compare": [is_free], "success": writes + reads, "failure": reads}

        while True:
            response = self._store(CLAIM_TTL, claim)
            end = found(response)[-len(reads)]
            if end and (owner := decode(end["value"])) in (token, ENDED):
                return response if owner == token else None
            time.sleep(0.2)

    def _clean_up(self) -> None:
        """Deletes the chord's keys, and gives the results of its tasks their normal lifetime."""
        steps = [{"request_range": key_range(self._parts, prefix=True)}, delete(self._group)]
        steps.append({"request_delete_range": key_range(self._prefix, prefix=True)})
        ended = self._store(ENDED_TTL, lambda it: {"success": [*steps, put(self._end, ENDED, it)]})
        if self._ttl and self._ttl != self._backend.expires:
            parts = ended["responses"][0]["response_range"].get("kvs", [])
            ids = (decode(it["key"]).removeprefix(self._parts) for it in parts)
            keys, step = list(map(self._backend.get_key_for_task, ids)), OPERATIONS_MAX // 2
            for start in range(0, len(keys), step):
                self._store(self._backend.expires, partial(_move, keys[start : start + step]))


def _size(result: Any) -> int:
    """Not from `set_chord_size`, which Celery also calls for the groups inside a header."""
    return sum(map(_size, result.results)) if isinstance(result, GroupResult) else 1


def _progress(response: Json) -> tuple[bool, bool]:
    """Whether the group exists, and whether all tasks are counted."""
    *_, group, count, size = found(response)
    return bool(group), bool(count and size and int(count["version"]) >= int(decode(size["value"])))


def _move(keys: list[bytes], lease: int) -> Json:
    """Attaches those of the keys that exist to a lease."""

    def move(key: bytes) -> Json:
        write = {"request_put": {"key": encode(key), "ignore_value": True, "lease": lease}}
        return {"request_txn": {"compare": [exists(key)], "success": [write]}}

    return {"success": list(map(move, keys))}
