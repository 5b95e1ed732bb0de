"""Searches a queue, and cancels or redrives the matches."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, TypedDict

from ._groups import GroupInfo
from ._job_state import state_of
from ._transport import Transport
from ._wire import Data, Json, decode, encode, invalid

# The cluster's limit for the jobs of one call.
PER_CALL = 1000
# The conditions whose fields have other names.
_FIELDS = {"body_contains": "body", "error_contains": "error"}


class JobConditions(TypedDict, total=False):
    """The keyword arguments of a search. All must hold, and none may be empty or None."""

    body_contains: Data
    """The body contains this, ignoring ASCII case, literally or with JSON's escapes."""
    error_contains: str
    """The error of the last failed attempt contains this, in the same way."""
    headers: Mapping[str, str]
    """The job has these headers, with exactly these values."""
    dead_only: bool
    """False is no condition: dead jobs match like any other."""
    group: str
    batch: str
    key: str


@dataclass(frozen=True, kw_only=True)
class JobInfo:
    """A job that a search has found. `JobStatus` describes the fields that both have."""

    number: int
    status: str
    """`ready`, `delayed`, `blocked`, `claimed`, `retrying`, `dead`, `done` or `cancelled`."""
    attempts: int
    """How often it was claimed."""
    error: str
    """That of the last failed attempt."""
    body: bytes
    """A finished job has at most the first 100 bytes, which may end inside a character."""
    headers: dict[str, str]
    priority: int
    group: str
    batch: str
    key: str
    body_bytes: int = 0
    """The size of the whole body."""
    snoozes: int = 0
    progress: Any = None
    enqueued_at: datetime | None = None
    started_at: datetime | None = None
    finished_at: datetime | None = None
    worker: str = ""
    """The name of the session that has claimed it."""
    group_info: GroupInfo | None = None


@dataclass(frozen=True)
class Matches:
    """The numbers of the jobs that were to be cancelled or redriven, in ascending order."""

    changed: list[int]
    skipped: list[int]
    """Jobs that have changed since the search, and dead ones whose key another job has."""


class Search:
    """A search of one queue. It covers the jobs that exist when it begins."""

    def __init__(self, transport: Transport, queue: str, conditions: JobConditions) -> None:
        for name, field in _FIELDS.items():
            if field in conditions:
                raise TypeError(f"the condition {field} is called {name}, since it matches a part")
        if unknown := conditions.keys() - JobConditions.__annotations__.keys():
            raise TypeError(f"unknown conditions: {', '.join(sorted(unknown))}")
        for name, value in conditions.items():
            # The cluster would ignore it, so an unset variable would select other jobs too.
            if not value and (name != "dead_only" or value is not False):
                raise invalid(f"the condition {name} is empty")
        self._transport, self._queue = transport, queue
        self._conditions: Json = {
            _FIELDS.get(name, name): value for name, value in conditions.items() if value
        }
        if "body_contains" in conditions:
            self._conditions["body"] = encode(conditions["body_contains"])
        if "headers" in conditions:
            self._conditions["headers"] = dict(conditions["headers"])

    async def find(self, limit: int | None, finished: bool) -> list[JobInfo]:
        if limit is not None and limit < 1:
            raise invalid("the limit must be positive")
        return list(map(_job_info, await self.scan(limit, finished=finished)))

    async def scan(self, limit: int | None = None, **fields: object) -> list[Json]:
        """The matches as the cluster describes them. `fields` are added to the requests."""
        found: list[Json] = []
        request = self._request | fields | {"limit": min(limit or PER_CALL, PER_CALL)}
        while True:
            step = await self._transport.call("/v1/queue/find", request)
            found += step["jobs"]
            rest = _rest(step, bool(fields.get("finished")))
            if not rest or (limit and len(found) >= limit):
                return found[:limit]
            request |= rest

    async def cancel(self) -> Matches:
        return await self._change("/v1/queue/cancel_matching")

    async def redrive(self) -> Matches:
        return await self._change("/v1/queue/redrive_matching")

    @property
    def _request(self) -> Json:
        return {"queue": self._queue} | self._conditions

    async def _change(self, path: str) -> Matches:
        if not self._conditions:
            raise invalid("changing the matches of a search needs at least one condition")
        steps = await self._transport.call_in_steps(path, {"search": self._request})
        return Matches(_numbers(steps, "numbers"), _numbers(steps, "skipped"))


def _rest(step: Json, finished: bool) -> Json:
    """The fields that continue a search after this step; none at its end."""
    if finished:
        return {"cursor": step["cursor"]} if step["cursor"] else {}
    if step["after"] == step["up_to"]:
        return {}
    return {"after": step["after"], "up_to": step["up_to"]}


def _numbers(steps: list[Json], name: str) -> list[int]:
    return sorted(int(number) for step in steps for number in step[name])


def _job_info(info: Json) -> JobInfo:
    job = info["job"]
    return JobInfo(
        **state_of(info),
        body=decode(job["body"]),
        body_bytes=int(info["body_bytes"]),
        headers=job["headers"],
        priority=job["priority"],
        batch=job["batch"],
        worker=info["worker"],
    )
