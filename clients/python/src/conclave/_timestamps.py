"""Gets timestamps, with one request for many concurrent callers."""

import asyncio

from ._tasks import Tasks, wait_for
from ._transport import Transport
from .errors import Error

# Callers gather once this many await a response. A few are faster without taking turns.
CALLERS_IN_FLIGHT = 4
# They gather only this long, or a distant or hung member would cost them two requests' time.
GATHER_MAX = 0.01


class Timestamps:
    """Lives on the engine's loop. A caller joins only a request that is yet to be sent.

    A direct call is alone on its connection, so it neither gathers nor counts as in flight.
    """

    def __init__(self, transport: Transport) -> None:
        self.highest = 0
        """The highest timestamp received so far."""
        self._transport, self._tasks = transport, Tasks()
        self._in_flight = self._gathered = 0
        self._request_ended = asyncio.Event()
        self._unsent: asyncio.Task[range] | None = None

    async def next(self) -> int:
        if self._transport.direct.is_on_caller:
            return (await self.request(1))[0]
        if self._unsent is None:
            if self._in_flight < CALLERS_IN_FLIGHT:
                return (await self._request_counted(1))[0]
            self._request_ended.clear()
            self._unsent = self._tasks.spawn(self._request_for_gathered())
        index = self._gathered
        self._gathered += 1
        return (await asyncio.shield(self._unsent))[index]

    async def request(self, count: int) -> range:
        # Responses overtake each other, so one that arrives from now on proves nothing.
        before = self.highest
        first = int((await self._transport.call("/v1/oracle/get", {"count": count}))["first"])
        if first <= before:
            raise _went_back(first, self.highest)
        # Unlike `max`, this makes no call, at which Python could switch to another thread.
        if (last := first + count - 1) > self.highest:
            self.highest = last
        return range(first, last + 1)

    async def _request_counted(self, callers: int) -> range:
        self._in_flight += callers
        try:
            return await self.request(callers)
        finally:
            self._in_flight -= callers
            self._request_ended.set()

    async def _request_for_gathered(self) -> range:
        await wait_for(self._request_ended, GATHER_MAX)
        count, self._gathered, self._unsent = self._gathered, 0, None
        return await self._request_counted(count)


def _went_back(received: int, highest: int) -> Error:
    message = (
        f"received the timestamp {received} after {highest}: the cluster was probably restored "
        f"from a snapshot; run `conclave tso raise {highest}`"
    )
    return Error(message, "TIMESTAMP_WENT_BACK")
