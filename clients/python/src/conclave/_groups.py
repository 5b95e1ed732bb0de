"""The groups of a queue: their pauses, their own limits, and the list that shows them."""

from dataclasses import dataclass

from ._transport import Transport
from ._wire import Json, invalid, present

# The cluster's limit for the groups of one call.
PER_CALL = 1000


@dataclass(frozen=True)
class GroupRate:
    """At most `count` starts per `period` seconds. Any span of time may exceed that by `burst`."""

    count: int
    period: float
    burst: int


@dataclass(frozen=True, kw_only=True)
class GroupInfo:
    """A group's backlog, and why it waits. Times are in seconds."""

    name: str
    waiting: int
    """Jobs that are neither claimed nor dead."""
    claimed: int
    dead: int
    next_age: float | None
    """The time since its next job was enqueued, if it has one."""
    halted_by: int | None
    """The dead job that blocks it."""
    paused: bool
    at_rate_limit: bool
    """Its next job waits only for the group's rate."""
    left: float | None
    """The time until it is served again; None if it is served now, or paused until a resume."""
    rate: GroupRate | None
    """Its own rate, from `Queue.limit_group`."""
    concurrency: int
    """Its own concurrency; zero means that it has none."""
    effective_rate: GroupRate | None
    """Its own rate, or else its queue's `group_rate`."""


class Groups:
    """The calls for one queue's groups."""

    def __init__(self, transport: Transport, queue: str) -> None:
        self._transport, self._queue = transport, queue

    async def configure(self, group: str, **changes: object) -> None:
        """A change that is None is left out."""
        await self._call("configure_group", present(group=_checked(group), **changes))

    async def one(self, group: str) -> GroupInfo | None:
        response = await self._call("list_groups", {"group": _checked(group)})
        return next(map(decode_group, response["groups"]), None)

    async def largest(self, limit: int, paused_only: bool) -> list[GroupInfo]:
        if not 1 <= limit <= PER_CALL:
            raise invalid(f"the limit must be between 1 and {PER_CALL:,}, or None for all groups")
        request = {"by_backlog": True, "limit": limit, "paused_only": paused_only}
        return list(map(decode_group, (await self._call("list_groups", request))["groups"]))

    async def by_name(self, paused_only: bool) -> list[GroupInfo]:
        groups: list[GroupInfo] = []
        while True:
            request = {"after": groups[-1].name if groups else "", "paused_only": paused_only}
            page = await self._call("list_groups", request)
            groups += map(decode_group, page["groups"])
            if not page["more"]:
                return groups

    async def _call(self, method: str, fields: Json) -> Json:
        return await self._transport.call(f"/v1/queue/{method}", {"queue": self._queue} | fields)


def checked_rate(rate: int | None, option: str) -> int | None:
    """Rejects a negative or fractional rate. The cluster accepts a whole float, such as 5.0."""
    if isinstance(rate, int | float) and (rate < 0 or rate % 1):
        raise invalid(
            f"{option} must be a whole number of jobs per {option}_period and not negative, but is "
            f"{rate}; for one job every two seconds, use {option}=1, {option}_period=2"
        )
    return rate


def encode_rate(count: int | None, period_ms: int | None, burst: int | None) -> Json | None:
    """None if nothing changes."""
    return present(rate_max=count, rate_period_ms=period_ms, burst_max=burst) or None


def decode_rate(rate: Json | None) -> GroupRate | None:
    if not rate or not rate.get("rate_max"):
        return None
    return GroupRate(rate["rate_max"], int(rate["rate_period_ms"]) / 1000, rate["burst_max"])


def decode_group(info: Json) -> GroupInfo:
    return GroupInfo(
        name=info["name"],
        waiting=int(info["waiting"]),
        claimed=int(info["claimed"]),
        dead=int(info["dead"]),
        next_age=_seconds(info.get("next_age_ms")),
        halted_by=int(info["halted_by"]) or None,
        paused=info["paused"],
        at_rate_limit=info["at_rate_limit"],
        left=_seconds(info.get("left_ms")),
        rate=decode_rate(info.get("rate")),
        concurrency=info["concurrency"],
        effective_rate=decode_rate(info.get("effective_rate")),
    )


def _seconds(milliseconds: str | None) -> float | None:
    return None if milliseconds is None else int(milliseconds) / 1000


def _checked(group: str) -> str:
    # In a list, the cluster would take an unset variable for all groups.
    if not group:
        raise invalid("the name of the group is empty")
    return group
