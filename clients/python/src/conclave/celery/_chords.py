"""Counts the tasks of a chord, and lets one run at a time end it."""

import time
from collections.abc import Callable
from functools import partial
from typing import Any
from uuid import uuid4

from celery.result import GroupResult, result_from_tuple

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
        self._backend, self._id, self._ttl = backend, group_id, backend.chord_ttl
        self._store: Callable[[float | None, Callable[[int], Json]], Json] = backend._store
        self._group = backend.get_key_for_group(group_id)
        self._prefix: bytes = backend.get_key_for_chord(group_id, "/")
        self._end = backend.get_key_for_chord(group_id, ".end")
        self._count, self._size = self._prefix + b"count", self._prefix + b"size"
        self._parts, self._additions = self._prefix + b"task/", self._prefix + b"added/"
        # Like the count, this is the key's version.
        self._added = self._prefix + b"added"
        counts = self._count, self._size, self._added
        self._reads = [get(self._group, keys_only=True), *map(get, counts)]

    def open(self) -> None:
        """Lets tasks be counted before `start`, without which the chord cannot complete."""
        self._save([], lambda _: [delete(self._size), delete(self._end)])

    def start(self, results: list[Any]) -> None:
        size = str(sum(map(_size, results)))
        # A frozen chord has the same ID each time that it is sent.
        self._save(results, lambda lease: [put(self._size, size, lease), delete(self._end)])

    def add(self, result: Any) -> None:
        """Makes the chord wait for one more task. Only one of its unfinished tasks may do so."""
        key, value = self._additions + str(result.id).encode(), result.as_tuple()

        def add(lease: int) -> Json:
            writes = [put(key, self._backend.encode(value), lease), put(self._added, "", lease)]
            return {"compare": [has_revision(key, 0), exists(self._group)], "success": writes}

        self._store(self._ttl, add)

    def finish_task(self, task_id: str, send_body: Callable[[], object]) -> None:
        """Counts a task once. If the chord is complete or expired, calls `send_body` once."""
        part = self._parts + str(task_id).encode()

        def count(lease: int) -> Json:
            writes = [put(self._count, "", lease), put(part, "", lease)]
            is_new = [has_revision(part, 0), exists(self._group)]
            return {"compare": is_new, "success": writes + self._reads, "failure": self._reads}

        is_saved, is_complete, _ = _progress(self._store(self._ttl, count))
        if (is_complete or not is_saved) and (claimed := self._claim()):
            is_saved, is_complete, has_additions = _progress(claimed)
            if is_saved and has_additions:
                self._save_additions()
            # Celery deletes the group after it has sent the body, and that run may have died then.
            if is_saved or not is_complete:
                send_body()
            self._clean_up()

    def _save(self, results: list[Any], more: Callable[[int], list[Json]]) -> None:
        backend = self._backend
        header = backend.encode({"result": backend.app.GroupResult(self._id, results).as_tuple()})
        group = backend._large.prepare(self._group, header, self._ttl, backend._write)
        backend._write(self._ttl, lambda it: {"success": [put(self._group, group, it), *more(it)]})

    def _save_additions(self) -> None:
        """Appends them to the saved group, unless a run that then died has done so."""
        backend = self._backend
        if header := backend.restore_group(self._id, cache=False):
            stored = sorted(backend._scan(self._additions), key=lambda it: it.create_revision)
            added = [result_from_tuple(backend.decode(it.value), backend.app) for it in stored]
            known = {it.id for it in header.results}
            self._save([*header.results, *(it for it in added if it.id not in known)], lambda _: [])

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
        backend = self._backend
        moves_results = self._ttl and self._ttl != backend.expires
        reads = {"request_range": key_range(self._parts, prefix=True)}, backend._large.listing()
        steps = list[Json](reads if moves_results else ())
        steps += delete(self._group), {"request_delete_range": key_range(self._prefix, prefix=True)}
        ended = self._store(ENDED_TTL, lambda it: {"success": [*steps, put(self._end, ENDED, it)]})
        if moves_results:
            parts, pieces = map(_keys, ended["responses"][:2])
            keys = [backend.get_key_for_task(it.removeprefix(self._parts)) for it in parts]
            keys, step = keys + backend._large.pieces_of(keys, pieces), OPERATIONS_MAX // 2
            for start in range(0, len(keys), step):
                self._store(backend.expires, partial(_move, keys[start : start + step]))


def _keys(response: Json) -> list[bytes]:
    return [decode(it["key"]) for it in response["response_range"].get("kvs", [])]


def _size(result: Any) -> int:
    """Not from `set_chord_size`, which Celery also calls for the groups inside a header."""
    return sum(map(_size, result.results)) if isinstance(result, GroupResult) else 1


def _progress(response: Json) -> tuple[bool, bool, bool]:
    """Whether the group exists, whether all tasks are counted, and whether any were added."""
    *_, group, count, size, added = found(response)
    counted, extra = (int(it["version"]) if it else 0 for it in (count, added))
    is_complete = count and size and counted >= int(decode(size["value"])) + extra
    return bool(group), bool(is_complete), bool(added)


def _move(keys: list[bytes], lease: int) -> Json:
    """Attaches those of the keys that exist to a lease."""

    def move(key: bytes) -> Json:
        write = {"request_put": {"key": encode(key), "ignore_value": True, "lease": lease}}
        return {"request_txn": {"compare": [exists(key)], "success": [write]}}

    return {"success": list(map(move, keys))}
