"""Splits values that are too large for one key, such as a long list of tasks."""

import secrets

from .._clock import now
from .._wire import invalid

# Just below the default limit of a request.
WHOLE_MAX = (1536 - 4) * 1024
PIECE_BYTES = 512 * 1024
VALUE_MAX = 32 * 1024 * 1024
# When a message that lacks pieces is given up, since its sender has probably died.
GAP_MAX = 60.0


def split(value: bytes) -> list[bytes]:
    if len(value) > VALUE_MAX:
        message = f"a value of {len(value):,} bytes is too large; the limit is {VALUE_MAX:,}"
        raise invalid(message, "REQUEST_TOO_LARGE")
    return [value[start : start + PIECE_BYTES] for start in range(0, len(value), PIECE_BYTES)]


def frames(message: bytes) -> list[bytes]:
    """The pieces of a message, each with a line that tells an `Assembler` where it belongs."""
    name, pieces = secrets.token_hex(8).encode(), split(message)
    return [b"%s %d %d\n%s" % (name, index, len(pieces), it) for index, it in enumerate(pieces)]


class Assembler:
    """Joins the frames of any number of senders, which may be interleaved and repeated."""

    def __init__(self) -> None:
        self._partial: dict[bytes, tuple[float, dict[int, bytes]]] = {}

    def add(self, frame: bytes) -> bytes | None:
        """Returns the message if the frame completes it."""
        self._partial = {name: it for name, it in self._partial.items() if now() < it[0]}
        head, _, piece = frame.partition(b"\n")
        name, index, count = head.split()
        _, pieces = self._partial.pop(name, (0.0, {}))
        pieces[int(index)] = piece
        if len(pieces) == int(count):
            return b"".join(pieces[it] for it in sorted(pieces))
        self._partial[name] = now() + GAP_MAX, pieces
        return None
