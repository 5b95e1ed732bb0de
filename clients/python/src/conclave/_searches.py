"""Searches a queue, and cancels or redrives the matches."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import TypedDict

from ._transport import Transport
from ._wire import Data, Json, decode, encode, invalid, is_unknown_field, needing_upgrade
from .errors import Error

# The cluster's limit for the jobs of one call.
PER_CALL = 1000


class JobConditions(TypedDict, total=False):
    """The keyword arguments of a search. All must hold, and none may be empty or None."""

    body: Data
    """The body contains this, ignoring ASCII case, literally or with JSON's escapes."""
    error: str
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
    """A job that a search has found."""

    number: int
    status: str
    """`ready`, `delayed`, `blocked`, `claimed`, `retrying`, `dead`, or `done` with a kept key."""
    attempts: int
    """How often it was claimed."""
    error: str
    """That of the last failed attempt."""
    body: bytes
    headers: dict[str, str]
    priority: int
    group: str
    batch: str
    key: str


@dataclass(frozen=True)
class Matches:
    """The numbers of the jobs that were to be cancelled or redriven, in ascending order."""

    changed: list[int]
    skipped: list[int]
    """Jobs that have changed since the search, and dead ones whose key another job has."""


class Search:
    """A search of one queue. It covers the jobs that exist when it begins."""

    def __init__(self, transport: Transport, queue: str, conditions: JobConditions) -> None:
        if unknown := conditions.keys() - JobConditions.__annotations__.keys():
            raise TypeError(f"unknown conditions: {', '.join(sorted(unknown))}")
        for name, value in conditions.items():
            # The cluster would ignore it, so an unset variable would select other jobs too.
            if not value and (name != "dead_only" or value is not False):
                raise invalid(f"the condition {name} is empty")
        self._transport, self._queue = transport, queue
        self._conditions: Json = {name: value for name, value in conditions.items() if value}
        if "body" in conditions:
            self._conditions["body"] = encode(conditions["body"])
        if "headers" in conditions:
            self._conditions["headers"] = dict(conditions["headers"])

    async def find(self, limit: int | None) -> list[JobInfo]:
        if limit is not None and limit < 1:
            raise invalid("the limit must be positive")
        found: list[JobInfo] = []
        async for jobs in self._steps({"limit": min(limit or PER_CALL, PER_CALL)}):
            found += map(_job_info, jobs)
            if limit and len(found) >= limit:
                break
        return found[:limit]

    async def cancel(self) -> Matches:
        numbers = await self._select({})
        # Workers run between the calls, so a job must go before the one that holds it back.
        if len(numbers) > PER_CALL:
            numbers = await self._ranked(numbers)
        send = self._delete_dead if "dead_only" in self._conditions else self._cancel
        return await _change(numbers, send)

    async def redrive(self) -> Matches:
        return await _change(await self._select({"dead_only": True}), self._redrive)

    async def _steps(self, fields: Json) -> AsyncIterator[list[Json]]:
        request = {"queue": self._queue} | self._conditions | fields
        while True:
            with needing_upgrade("this search"):
                step = await self._transport.call("/v1/queue/find", request)
            yield step["jobs"]
            if step["after"] == step["up_to"]:
                return
            request |= {"after": step["after"], "up_to": step["up_to"]}

    async def _select(self, fields: Json) -> list[int]:
        """The numbers of all unfinished matches, oldest first."""
        if not self._conditions:
            raise invalid("changing the matches of a search needs at least one condition")
        return [
            int(info["number"])
            async for jobs in self._steps(fields | {"body_bytes_max": 1})
            for info in jobs
            if _status(info) not in ("done", "cancelled")
        ]

    async def _ranked(self, numbers: list[int]) -> list[int]:
        ranks: dict[int, int] = {}
        for part in _parts(numbers):
            with needing_upgrade(f"cancelling more than {PER_CALL:,} jobs"):
                response = await self._transport.call("/v1/queue/rank", {"numbers": part})
            ranks.update(zip(part, map(int, response["ranks"]), strict=True))
        return sorted(numbers, key=ranks.__getitem__)

    async def _cancel(self, request: Json) -> Json:
        return await self._transport.call("/v1/queue/cancel", request, idempotent=False)

    async def _delete_dead(self, request: Json) -> Json:
        # A cluster that ignores the flag would let Cancel stop a job that was redriven and runs.
        return await self._change_dead("/v1/queue/delete", request)

    async def _redrive(self, request: Json) -> Json:
        return await self._change_dead("/v1/queue/reschedule", request)

    async def _change_dead(self, path: str, request: Json) -> Json:
        """While any member rejects the flag, the others ignore it, so omitting it loses nothing."""
        try:
            return await self._transport.call(path, request | {"dead_only": True}, idempotent=False)
        except Error as error:
            if not is_unknown_field(error, "dead_only"):
                raise
        return await self._transport.call(path, request, idempotent=False)


async def _change(numbers: list[int], send: Callable[[Json], Awaitable[Json]]) -> Matches:
    changed: set[int] = set()
    for part in _parts(numbers):
        try:
            response = await send({"numbers": part})
        except Error as error:
            error.may_have_applied |= bool(changed)
            raise
        changed.update(map(int, response["numbers"]))
    return Matches(sorted(changed), sorted(set(numbers) - changed))


def _parts(numbers: list[int]) -> Iterator[list[int]]:
    return (numbers[start : start + PER_CALL] for start in range(0, len(numbers), PER_CALL))


def _status(info: Json) -> str:
    return "cancelled" if info["cancelled"] else str(info["status"]).lower()


def _job_info(info: Json) -> JobInfo:
    job = info["job"]
    return JobInfo(
        number=int(info["number"]),
        status=_status(info),
        attempts=info["attempts"],
        error=info["error"],
        body=decode(job["body"]),
        headers=job["headers"],
        priority=job["priority"],
        group=job["group"],
        batch=job.get("batch", ""),
        key=job["key"],
    )
