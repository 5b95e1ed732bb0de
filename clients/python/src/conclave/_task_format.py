"""The body of a task's job, which is the same in all languages."""

import re
from collections.abc import Iterable

import msgspec

from ._wire import Json, decode, invalid
from .errors import Permanent

KEEP_RESULT = 3600
# Long enough that a job outlasts a rolling deployment, even with few attempts.
UNKNOWN_DELAY = 60.0
_LISTED_MAX = 20
_BODY_BYTES_MAX = 1 << 20
_NAME_FIRST = re.compile(rb'\s*\{\s*"task"\s*:\s*"(?:[^"\\]|\\.)*"')


class UnknownName(Exception):
    """A job names a task or an argument that this worker lacks, but that a newer one may have."""


def unknown_delay(attempt: int) -> float | None:
    """The delay after `UnknownName`. None once the default backoff, 64 s by then, is longer."""
    return UNKNOWN_DELAY if attempt < 7 else None


class Call(msgspec.Struct):
    """The arguments stay JSON until their types are known."""

    task: str
    args: dict[str, msgspec.Raw] | None = None


_decoder = msgspec.json.Decoder(Call)


def decode_call(body: bytes) -> Call:
    """Runs no code of the application. Raises `Permanent` if the body is not a task's."""
    try:
        return _decoder.decode(body)
    except (ValueError, RecursionError) as error:
        raise malformed(error) from None


def may_call(task: str, info: Json) -> bool:
    """Whether a job may be a call of this task. The cluster shows only the start of its body."""
    body = decode(info["job"]["body"])
    if start := _NAME_FIRST.match(body):
        body = start[0] + b"}"
    elif not body or len(body) < int(info["body_bytes"]):
        return True
    try:
        return decode_call(body).task == task
    except Permanent:
        return False


def check_size(task: str, body: bytes) -> bytes:
    if len(body) > _BODY_BYTES_MAX:
        cause = f"the arguments have {len(body):,} bytes, but a job is limited to 1 MiB"
        raise invalid(f"task {task!r}: {cause}; pass a reference to the data")
    return body


def malformed(error: Exception) -> Permanent:
    return Permanent(f'the body is not a task like {{"task": NAME, "args": {{...}}}}: {error}')


def unknown_task(name: str, known: Iterable[str], is_scheduled: bool) -> UnknownName:
    names = sorted(known)
    more = ", ..." if len(names) > _LISTED_MAX else ""
    hint = " (`conclave queue unschedule` removes its schedule)" if is_scheduled else ""
    listed = ", ".join(names[:_LISTED_MAX]) + more
    return UnknownName(f"unknown task {name[:200]!r}{hint}; this worker has: {listed}")
