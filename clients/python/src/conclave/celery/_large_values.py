"""Stores a large result or group in several keys. Its own key then has a reference to them."""

import secrets
from collections.abc import Callable
from functools import partial
from typing import Any

from .._keys import key_range
from .._wire import Data, Json, to_bytes
from ._pieces import WHOLE_MAX, split
from ._txns import put

# Followed by a name and the number of pieces. No serializer's output starts like this.
REFERENCE = b"\0conclave-pieces "

Write = Callable[[float | None, Callable[[int], Json]], Json]


class LargeValues:
    def __init__(self, backend: Any) -> None:
        self._backend = backend
        self._results: bytes = backend._prefix.encode()
        # Apart from the results, whose watchers would receive the pieces.
        self._prefix: bytes = self._results + b"pieces/"

    def prepare(self, key: bytes, value: Data, ttl: float | None, write: Write) -> bytes:
        """Returns what to put in `key`: the value, or a reference once its pieces are written."""
        if len(value := to_bytes(value)) <= WHOLE_MAX:
            return value
        # Its own name keeps a write that is rejected from damaging the current value.
        name, pieces = secrets.token_hex(8).encode(), split(value)
        for index, piece in enumerate(pieces):
            write(ttl, partial(_put, self._pieces(key) + b"%s/%d" % (name, index), piece))
        return REFERENCE + b"%s %d" % (name, len(pieces))

    def resolve(self, key: bytes, stored: bytes | None) -> bytes | None:
        """The value that `prepare` was given. None if its pieces are gone."""
        if not stored or not stored.startswith(REFERENCE):
            return stored
        name, count = stored.removeprefix(REFERENCE).split()
        keys = (self._pieces(key) + b"%s/%d" % (name, index) for index in range(int(count)))
        pieces = [self._backend._read([it])[0][0] or b"" for it in keys]
        return b"".join(pieces) if all(pieces) else None

    def resolve_latest(self, key: bytes, stored: bytes | None) -> bytes | None:
        """Like `resolve`, but moves on to a value that replaces this one meanwhile."""
        while (value := self.resolve(key, stored)) is None and stored:
            previous, [stored] = stored, self._backend._read([key])[0]
            if stored == previous:
                break
        return value

    def abandon(self, key: bytes, stored: bytes, write: Write) -> None:
        """Undoes `prepare` for a value that was not stored after all."""
        if operations := self.discard(key, stored):
            write(None, lambda _: {"success": operations})

    def listing(self) -> Json:
        """The operation that reads the names of all pieces, for `pieces_of`."""
        return {"request_range": key_range(self._prefix, prefix=True) | {"keys_only": True}}

    def pieces_of(self, keys: list[bytes], listed: list[bytes]) -> list[bytes]:
        starts = set(map(self._pieces, keys))
        return [it for it in listed if it[: it.rfind(b"\0") + 1] in starts]

    def discard(self, key: bytes, stored: bytes) -> list[Json]:
        """The operations that delete the pieces of a value that is overwritten."""
        if not stored.startswith(REFERENCE):
            return []
        return [_delete(self._pieces(key) + stored.removeprefix(REFERENCE).split()[0])]

    def discard_all(self, key: bytes) -> Json:
        return _delete(self._pieces(key))

    def _pieces(self, key: bytes) -> bytes:
        # An ID may contain a slash.
        return self._prefix + key.removeprefix(self._results) + b"\0"


def _put(key: bytes, piece: bytes, lease: int) -> Json:
    return {"success": [put(key, piece, lease)]}


def _delete(prefix: bytes) -> Json:
    return {"request_delete_range": key_range(prefix, prefix=True)}
