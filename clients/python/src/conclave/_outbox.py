"""Converts between a job and a row of PostgreSQL's outbox.

An error in SQL aborts the caller's whole transaction, and a field that the outbox lacks would be
lost without one. For example, a job with `after` would run at once. So a job is either converted
completely, or rejected here. The limits are those of `conclave.enqueue` in the schema's version 1.
"""

import functools
import json
import time
from datetime import UTC, datetime, timedelta

from ._tracing import TraceContext, with_trace
from ._wire import Json, decode, encode, invalid
from .errors import InvalidArgument

ID_HEADER = "outbox-id"
# The relay's header takes 45 bytes of a job's 16 KiB.
_HEADER_BYTES_MAX = 16_339
_NAME_BYTES_MAX = 1024
_BODY_BYTES_MAX = 1 << 20
_INTEGER_MAX = 2**31 - 1
_DURATION_MS_MAX = 3_155_760_000_000
_YEAR_10000_MS = 253_402_300_800_000
_RESERVED_QUEUES = ("_conclave", "conclave-relay")

# The field of a job for each option of a row. Both have their times in milliseconds.
_FIELDS = {
    "group": "group",
    "headers": "headers",
    "priority": "priority",
    "at": "due_ms",
    "unique": "key",
    "unique_for": "key_kept_ms",
    "replace": "replace",
    "attempts": "attempts_max",
    "timeout": "attempt_timeout_ms",
    "keep_result": "result_kept_ms",
}
_SUPPORTED = {"queue", "body", "delay_ms", *_FIELDS.values()}

# freezegun would find and replace a plain alias.
_unix_time = functools.partial(time.time)


def arguments_of(job: Json, trace: TraceContext | None, ordered: bool) -> tuple[str, str, str]:
    """The arguments of `conclave.enqueue` for an encoded job. Raises `InvalidArgument`."""
    if unsupported := sorted(job.keys() - _SUPPORTED - {"reject_unknown_batches"}):
        raise _rejected(f"it does not support {' and '.join(unsupported)}")
    options = {
        "group": _text("the group", job.get("group", ""), _NAME_BYTES_MAX),
        "headers": _headers(job["headers"], trace),
        "priority": _integer("priority", job.get("priority", 0), -_INTEGER_MAX - 1),
        "at": _due(job.get("delay_ms", 0), job.get("due_ms", 0)),
        "attempts": _integer("attempts", job.get("attempts_max", 0), 0),
        "timeout": _seconds("attempt_timeout", job.get("attempt_timeout_ms", 0)),
        "keep_result": _seconds("keep_result", job.get("result_kept_ms", 0)),
        **_key_options(job),
    }
    # To a put too, a zero or an empty string means "not set".
    given = {name: value for name, value in options.items() if value}
    if not ordered:
        given["ordered"] = False
    return _queue(job["queue"]), _body(job["body"]), json.dumps(given, ensure_ascii=False)


def job_of(row: Json) -> Json:
    """The encoded job that the relay puts for a row."""
    job = {_FIELDS[option]: value for option, value in row["options"].items()}
    headers = job.get("headers", {}) | {ID_HEADER: row["uuid"]}
    return job | {"queue": row["queue"], "body": encode(row["body"]), "headers": headers}


def _queue(name: object) -> str:
    queue = _text("the queue's name", name, _NAME_BYTES_MAX)
    if not queue or queue.partition("/")[0] in _RESERVED_QUEUES:
        raise _rejected("the queue's name is empty or reserved")
    return queue


def _body(encoded: str) -> str:
    try:
        body = decode(encoded).decode()
    except UnicodeDecodeError:
        raise _rejected("the body is binary, and must be text in UTF-8") from None
    return _text("the body", body, _BODY_BYTES_MAX)


def _headers(own: Json, trace: TraceContext | None) -> dict[str, str]:
    if ID_HEADER in own:
        raise _rejected(f"the header {ID_HEADER} is the relay's")
    parts = [_text("a header", part, _HEADER_BYTES_MAX) for part in (*own, *own.values())]
    _text("the headers together", "".join(parts), _HEADER_BYTES_MAX)
    if trace is None:
        return own
    # An inherited context must not make the job invalid.
    storable = trace._replace(state="") if "\0" in trace.state else trace
    return with_trace(storable, own, _HEADER_BYTES_MAX)


def _key_options(job: Json) -> Json:
    key = _text("the key", job.get("key", ""), _NAME_BYTES_MAX)
    replace = job.get("replace", False)
    if not isinstance(replace, bool):
        raise _rejected("replace must be True or False")
    if replace and not key:
        raise _rejected("replace needs a key")
    kept = _seconds("keep_key", job.get("key_kept_ms", 0))
    return {"unique": key, "unique_for": kept, "replace": replace}


def _due(delay_ms: int, due_ms: int) -> str | None:
    if delay_ms and due_ms:
        raise _rejected("delay and due exclude each other")
    if delay_ms:
        due_ms = round(_unix_time() * 1000) + delay_ms
    if due_ms >= _YEAR_10000_MS:
        raise _rejected("it must be due before the year 10000")
    due = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=due_ms)
    return due.isoformat() if due_ms else None


def _seconds(option: str, milliseconds: int) -> float:
    if milliseconds > _DURATION_MS_MAX:
        raise _rejected(f"{option} must be at most 100 years")
    return milliseconds / 1000


def _integer(option: str, value: object, lowest: int) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or not lowest <= value <= _INTEGER_MAX:
        raise _rejected(f"{option} must be an integer from {lowest:,} to {_INTEGER_MAX:,}")
    return value


def _text(subject: str, value: object, bytes_max: int) -> str:
    """Returns a plain string, since a driver may encode a subclass, such as an enum, otherwise."""
    if not isinstance(value, str):
        raise _rejected(f"{subject} must be a string, not {type(value).__name__}")
    if "\0" in value:
        raise _rejected(f"{subject} has a NUL character, which PostgreSQL cannot store")
    try:
        data = value.encode()
    except UnicodeEncodeError:
        raise _rejected(f"{subject} has a lone surrogate, which PostgreSQL cannot store") from None
    if len(data) > bytes_max:
        raise _rejected(f"{subject} must have at most {bytes_max:,} bytes, not {len(data):,}")
    return data.decode()


def _rejected(reason: str) -> InvalidArgument:
    return invalid(f"the outbox cannot hold this job: {reason}")
