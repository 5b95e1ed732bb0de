"""Limits the calls that wait in the cluster, since each needs a connection and a request ID."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any
from weakref import WeakValueDictionary

from ._clock import now, sleep
from ._stopped_waits import until_stopped
from ._tasks import Interrupted, Scopes, acquire, log
from ._transport import Transport
from ._wire import Json, millis
from .errors import DeadlineExceeded, Unavailable, WaitTimeout

LOG_AFTER = 5.0
# The least time between the tries of one wait without a slot, and between those of all.
TRY_PAUSE, TRY_SPACING = 0.25, 0.01
# How long a wait queues for a last try after its end, or after another's try has succeeded.
LAST_TRY_GRACE = 1.0
VISIT = 1.0
# Half of a session's request IDs.
ARRIVALS_MAX = 2048

Call = Callable[[float | None], Coroutine[Any, Any, Json]]
"""Waits in the cluster for so many seconds, or for ever, and then raises `WaitTimeout`."""


class Waits:
    """Slots for waiting calls. A call without one still succeeds once it need not wait."""

    def __init__(self, transport: Transport) -> None:
        self._transport, slots = transport, transport.settings.max_waits
        self._slots, self._share = asyncio.Semaphore(slots), max(slots // 4, 1)
        self._lines: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self._spacing = asyncio.Lock()
        # The other half is left to calls that do not wait.
        self._tries = asyncio.Semaphore(transport.settings.max_calls // 2)
        self._last_success = -math.inf
        self._arrivals = asyncio.Semaphore(ARRIVALS_MAX)
        self._visits = asyncio.Semaphore(self._share)
        self._last_visits = asyncio.Semaphore(self._share)

    async def run(
        self, call: Call, wait: float | None, *, line: str = "", subject: str = ""
    ) -> Json:
        """Makes the call once there is room.

        The cluster serves the calls of one `line` in order, so only its first few need a slot.
        """
        millis(wait)
        end = math.inf if wait is None else now() + wait
        work = call(0) if wait == 0 else self._line_up(call, end, line)
        try:
            return await self.supervise(work, wait, subject)
        except WaitTimeout as error:
            if wait and error.reason == "LOCK_HELD":
                # A wait that has queued here ends with a try.
                error.reason = "WAIT_TIMED_OUT"
            raise

    async def supervise(
        self, work: Coroutine[Any, Any, Json], wait: float | None, subject: str
    ) -> Json:
        """Logs a long wait for a `subject`, and ends a limited one that no server ends."""
        work = work if wait == 0 else until_stopped(work)
        message, loop = "waiting for %s", asyncio.get_running_loop()
        notice = loop.call_later(LOG_AFTER, log.info, message, subject) if subject else None
        try:
            if wait is None:
                return await work
            deadline = now() + wait + self._transport.settings.timeout
            return await self._transport.within(deadline, work)
        finally:
            if notice:
                notice.cancel()

    async def see_through(self, path: str, body: Json, patience: float, subject: str) -> Json:
        """An idempotent wait without a limit. After `patience` seconds, an outage may end it."""
        while True:
            call = self._transport.call(path, body, waits=True, retry_timeout=math.inf)
            try:
                return await self.supervise(call, patience, subject)
            except DeadlineExceeded:
                if self._transport.is_failing:
                    raise

    async def attend(self, send: Callable[[], Awaitable[Json]], wait: float | None) -> Json:
        """For a barrier, where trying is useless because a party counts only while it waits.

        Its request outlives a connection, so without a slot it is repeated in brief visits.
        """
        end = math.inf if wait is None else now() + wait
        if not await acquire(self._arrivals, end - now()):
            raise _timed_out()
        try:
            return await self._visit(send, end)
        finally:
            self._arrivals.release()

    async def _visit(self, send: Callable[[], Awaitable[Json]], end: float) -> Json:
        while self._slots.locked():
            if not await acquire(self._visits, end - now()):
                # The cluster ends the wait at once, so it must not queue behind longer ones.
                async with self._last_visits:
                    return await send()
            try:
                with suppress(Interrupted):
                    async with Scopes().enter(VISIT):
                        return await send()
            finally:
                self._visits.release()
        async with self._slots:
            return await send()

    async def _line_up(self, call: Call, end: float, line: str) -> Json:
        if not line:
            return await self._in_slot(call, end)
        front = self._lines.setdefault(line, asyncio.Semaphore(self._share))
        if not await acquire(front, end - now()):
            return await self._last_try(call, end)
        try:
            return await self._in_slot(call, end)
        finally:
            front.release()

    async def _in_slot(self, call: Call, end: float) -> Json:
        if not self._slots.locked():
            async with self._slots:
                return await call(_left(end))
        slot = asyncio.create_task(self._slots.acquire())
        try:
            while not slot.done() and now() < end:
                with suppress(WaitTimeout, Unavailable):
                    return await self._try(call, end)
                await self._pause(slot, end)
            if now() < end:
                return await call(_left(end))
        finally:
            if not slot.cancel():
                self._slots.release()
        return await self._last_try(call, end)

    async def _try(self, call: Call, end: float) -> Json:
        """Makes the call without waiting in the cluster, if it gets a turn by then."""
        if not await acquire(self._tries, end - now()):
            raise _timed_out()
        try:
            return await self._poll(call)
        finally:
            self._tries.release()

    async def _last_try(self, call: Call, end: float) -> Json:
        """While the tries ahead succeed, this one is likely to, and so is worth some delay."""
        turn = asyncio.create_task(self._tries.acquire())
        latest = end + self._transport.settings.timeout / 2

        def patience() -> float:
            return min(max(end, self._last_success) + LAST_TRY_GRACE, latest) - now()

        try:
            while not (await asyncio.wait([turn], timeout=patience()))[0]:
                if patience() <= 0:
                    raise _timed_out()
            return await self._poll(call)
        finally:
            if not turn.cancel():
                self._tries.release()

    async def _poll(self, call: Call) -> Json:
        response = await call(0)
        self._last_success = now()
        return response

    async def _pause(self, slot: asyncio.Task[object], end: float) -> None:
        async def until_next_try() -> None:
            await sleep(TRY_PAUSE)
            async with self._spacing:
                await sleep(TRY_SPACING)

        next_try, limit = asyncio.create_task(until_next_try()), _left(end)
        if limit and limit > 2 * TRY_PAUSE:
            # Among thousands, neither the next try nor the last one may get its turn in time.
            limit /= 2
        try:
            await asyncio.wait([slot, next_try], timeout=limit, return_when="FIRST_COMPLETED")
        finally:
            next_try.cancel()


def _timed_out() -> WaitTimeout:
    return WaitTimeout("the wait timed out while it was queued in the client", "WAIT_TIMED_OUT")


def _left(end: float) -> float | None:
    return None if end == math.inf else max(end - now(), 0)
