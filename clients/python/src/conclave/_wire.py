"""Conversions between Python values and the JSON of the API."""

import base64
import math
import os
import re
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, Protocol, Self, overload

from . import errors
from ._durations import check_unit

Json = dict[str, Any]
Data = bytes | str
Seconds = float | timedelta
FileName = str | os.PathLike[str]

SERVER_MIN = "0.1.7"
# Only the calls with these request fields need a later version.
_SINCE_0_2 = re.compile(r"name .reject_unknown_batches\b|UnscheduleJobRequest: .* name .queue\b")
DELAY_MAX = timedelta(days=20 * 366)

SESSION_ENDS = {
    "SESSION_NOT_FOUND": "session_expired",
    "SESSION_EXPIRED": "session_expired",
    "SESSION_CLOSED": "session_closed",
    "SESSION_REVOKED": "revoked",
    "SESSION_SUPERSEDED": "superseded",
}
_BY_REASON: dict[str, type[errors.Error]] = {
    **dict.fromkeys(SESSION_ENDS, errors.SessionLost),
    "LOCK_HELD": errors.WaitTimeout,
    "WAIT_TIMED_OUT": errors.WaitTimeout,
    "NOT_HOLDER": errors.LockLost,
    "OUT_OF_BOUNDS": errors.Conflict,
    "NOT_EXPECTED": errors.Conflict,
    "QUEUE_FULL": errors.QueueFull,
    "DEPENDENCY_CYCLE": errors.DependencyCycle,
    "STALE_CLAIMS": errors.ClaimLost,
    "OVERLOADED": errors.Unavailable,
    "TOO_MANY_REQUESTS": errors.Unavailable,
}
_BY_CODE: dict[int, type[errors.Error]] = {
    3: errors.InvalidArgument,
    4: errors.Unavailable,
    7: errors.PermissionDenied,
    13: errors.Unavailable,
    14: errors.Unavailable,
    16: errors.Unauthenticated,
}
_TRANSIENT = {
    "CANCELLED",
    "NO_SPACE",
    "PLACE_LOST",
    "TOO_MANY_JOBS",
    "TOO_MANY_LOCKS",
    "TOO_MANY_WAITS",
}
_NO_FIELD = re.compile(r"invalid \w+: unrecognized field name ")
# The etcd API has no reasons, but its messages are stable.
_BY_ETCD_MESSAGE: dict[str, tuple[type[errors.Error], str]] = {
    "no leader": (errors.Unavailable, "NOT_LEADER"),
    "too many requests": (errors.Unavailable, "OVERLOADED"),
    "user name is empty": (errors.Unauthenticated, "LOGIN_NEEDED"),
    "revision of auth store is old": (errors.Unauthenticated, "LOGIN_OVER"),
    "authentication is not enabled": (errors.Error, "LOGIN_DISABLED"),
    "authentication failed, invalid user ID or password": (errors.Unauthenticated, "LOGIN_FAILED"),
    "mvcc: required revision has been compacted": (errors.Error, "REVISION_COMPACTED"),
}


class Rejected(errors.Error):
    """Not a member, but a proxy or another server has rejected the request."""


class NeedsTls(Rejected):
    """A TLS port has rejected a plain request, and so has not forwarded it."""


class Unrouted(Rejected):
    """A 404 that is not Conclave's: a proxy may have no route, as during a deployment."""


class TooOld(errors.Error):
    """The server lacks a method or field."""

    @classmethod
    def because(cls, cause: str) -> Self:
        who, version = ("call", "0.2.0") if _SINCE_0_2.search(cause) else ("client", SERVER_MIN)
        message = f"this {who} needs Conclave {version} or later; upgrade the servers ({cause})"
        return cls(message, "UPGRADE_UNFINISHED")


class Fence(Protocol):
    """Anything that can guard a write: a grant, a leadership or a `Guard`."""

    @property
    def name(self) -> str: ...

    @property
    def token(self) -> int: ...


@dataclass(frozen=True)
class Guard:
    """Makes a write fail with `LockLost` unless `token` holds the lock when the write applies.

    The holder must be exclusive, unless `allow_shared` is set.
    """

    name: str
    token: int
    allow_shared: bool = False


def encode_guard(guard: Fence | None) -> Json | None:
    if guard is None:
        return None
    shared = isinstance(guard, Guard) and guard.allow_shared
    return {"name": guard.name, "token": guard.token, "allow_shared": shared}


def to_bytes(data: Data) -> bytes:
    if isinstance(data, str):
        return data.encode()
    if not isinstance(data, bytes | bytearray | memoryview):
        raise TypeError(f"expected bytes or str, not {type(data).__name__}")
    return bytes(data)


def encode(data: Data) -> str:
    return base64.b64encode(to_bytes(data)).decode()


def decode(text: str) -> bytes:
    return base64.b64decode(text)


@overload
def seconds(time: Seconds, option: str = "") -> float: ...
@overload
def seconds(time: None, option: str = "") -> None: ...
def seconds(time: Seconds | None, option: str = "") -> float | None:
    """A value that comes from the program has the name of its `option`; see `check_unit`."""
    if option:
        check_unit(option, time)
    return time.total_seconds() if isinstance(time, timedelta) else time


def millis(time: Seconds | None, option: str = "") -> int | None:
    """Rounds up, since zero often means "none" or "do not wait"."""
    if time is None:
        return None
    if isinstance(time, str | datetime):
        raise TypeError(f"{option or 'a duration'} takes seconds or a timedelta, not {time!r}")
    time = seconds(time, option)
    if not 0 <= time < math.inf:
        raise invalid(f"a time must be finite and not negative, but is {time}")
    # As a float, 2.007 s is slightly more than 2,007 ms.
    return math.ceil(round(time * 1000, 6) or time)


def delay_millis(delay: Seconds | None, option: str) -> int | None:
    """`millis` for the time until a job runs."""
    if isinstance(delay, int | float | timedelta) and seconds(delay) > seconds(DELAY_MAX):
        raise invalid(
            f"{option} must be at most 20 years, but is {seconds(delay):,.0f} seconds; "
            "give the seconds from now, and not a Unix time"
        )
    return millis(delay, option)


def due_millis(due: datetime | None) -> int | None:
    if due is None:
        return None
    if not isinstance(due, datetime):
        raise TypeError(f"due takes a datetime with a time zone, not {due!r}")
    if due.utcoffset() is None:
        raise invalid(
            "due has no time zone; write due.replace(tzinfo=UTC) if it is in UTC, "
            "or due.astimezone() if it is local time"
        )
    return millis(due.timestamp())


def from_unix_millis(milliseconds: int | str) -> datetime:
    return datetime.fromtimestamp(int(milliseconds) / 1000, UTC)


def present(**fields: object) -> Json:
    return {name: value for name, value in fields.items() if value is not None}


def revision_of(response: Json) -> int:
    return int(response["header"].get("revision", 0))


def invalid(message: str, reason: str = "INVALID_ARGUMENT") -> errors.InvalidArgument:
    return errors.InvalidArgument(message, reason)


def is_transient(error: BaseException) -> bool:
    """Whether the cause of this error usually ends by itself."""
    if isinstance(error, errors.Unavailable | errors.SessionLost):
        return True
    return isinstance(error, errors.Error) and error.reason in _TRANSIENT


def require(message: Json, field: str) -> Json:
    """Returns a part of a response, or raises `TooOld` if it lacks the newest field that is read.

    It is for the calls whose requests have nothing that such a server would reject.
    """
    if field not in message:
        raise TooOld.because(f"the response lacks the field {field!r}")
    return message


def decode_error(body: Json) -> errors.Error:
    message, reason = str(body.get("message", "")), body.get("reason", "")
    if known := _BY_ETCD_MESSAGE.get(message.removeprefix("etcdserver: ")):
        return known[0](message, known[1])
    if reason == "UNKNOWN_METHOD" or (reason == "INVALID_ARGUMENT" and _NO_FIELD.match(message)):
        return TooOld.because(message)
    code = body.get("code") or body.get("grpc_code") or 0
    kind = _BY_REASON.get(reason) or _BY_CODE.get(code, errors.Error)
    if kind is errors.InvalidArgument and re.match(r"\w+_ms(_max)?\b", message):
        message += " (this client takes seconds, and sends them as milliseconds)"
    applied = body.get("may_have_applied", kind is errors.Unavailable)
    return kind(message, reason, applied, body.get("metadata"))
