"""Decodes what the cluster says about a job."""

from datetime import datetime

from ._groups import decode_group
from ._progress import decode_progress
from ._wire import Json, from_unix_millis, require
from .errors import JobFailed


def state_of(info: Json) -> Json:
    """The fields that `JobStatus` and `JobInfo` share."""
    require(info, "finished_ms")
    return {
        "number": int(info["number"]),
        "status": "cancelled" if info["cancelled"] else info["status"].lower(),
        "attempts": info["attempts"],
        "snoozes": info["snoozes"],
        "error": info["error"],
        "group": info["job"]["group"],
        "group_info": decode_group(group) if (group := info.get("group_info")) else None,
        "key": info["job"]["key"],
        "progress": decode_progress(info["progress"]),
        "enqueued_at": time_of(info, "enqueued_ms"),
        "started_at": time_of(info, "started_ms"),
        "finished_at": time_of(info, "finished_ms"),
    }


def time_of(message: Json, field: str) -> datetime | None:
    """A field in Unix milliseconds, where zero means unset."""
    milliseconds = int(message[field])
    return from_unix_millis(milliseconds) if milliseconds else None


def no_result(number: int, reason: str, error: str = "") -> JobFailed:
    why = {
        "DEAD": f"is dead: {error}",
        "CANCELLED": "was cancelled",
        "RESULT_DROPPED": f"is done, but its result was {error or 'dropped'}",
    }.get(reason, "does not exist in this queue, or is finished and was put without keep_result")
    return JobFailed(f"job {number} {why}", reason)
