"""The loop that joins slots, has a call run for each one that it owns, and leaves."""

import asyncio
import secrets
from collections import defaultdict
from collections.abc import Awaitable
from contextlib import suppress
from typing import Protocol

from ._clock import now, sleep
from ._elections import Leadership
from ._engine import Engine
from ._holdings import RELEASED
from ._lost_blocks import check_writable
from ._session import Session
from ._tasks import RETRY_PAUSE, STOP_POLL, Interrupted, Stop, Tasks, acquire, log, until
from ._threads import Callback
from ._wire import Json
from .errors import Error, LockLost, PermissionDenied, SessionLost

# How long a new grant waits for the earlier call for its index.
EARLIER_CALL_GRACE = 1.0


class Slot(Leadership):
    """An owned slot, which is the leadership of the election `NAME/index`."""

    def __init__(self, engine: Engine, session: Session, contender: Json, response: Json) -> None:
        super().__init__(engine, session, contender, response)
        self.index = int(self.name.rpartition("/")[2])


class Calls(Protocol):
    """Runs the program's function for slots. Called on the engine's loop."""

    def start(self, slot: Slot, ended: Callback) -> None:
        """Calls `ended` once, from any thread. Raises `RuntimeError` if it cannot start."""

    def interrupt(self, slot: Slot) -> None:
        """Cancels the call, if that is possible and has not been done."""


class Member:
    """Runs on the engine's loop, so that nothing that happens to its caller leaves it joined."""

    def __init__(self, engine: Engine, request: Json, calls: Calls, stop: Stop | None) -> None:
        self.engine, self.request, self.calls, self._stop = engine, request, calls, stop
        # May be set from any thread.
        self.is_stopping = False
        self.failure: RuntimeError | None = None
        # These outlive a session, as its calls may.
        self.serving = Tasks()
        self.turns: defaultdict[int, asyncio.Semaphore] = defaultdict(asyncio.Semaphore)
        self.next_start: dict[int, float] = {}
        self._session: Session | None = None

    async def run(self) -> None:
        """Serves in one session after another, until told to stop or refused by the cluster."""
        while not self._should_stop():
            await self._serve()
        await self.serving.join()
        if self.failure:
            raise self.failure

    async def session(self) -> Session:
        earlier, self._session = self._session, await self.engine.session()
        if earlier and earlier is not self._session:
            # Otherwise it keeps its slots until it expires, and the next join counts as a crash.
            self.engine.background.spawn(earlier.close_lost())
        return self._session

    async def _serve(self) -> None:
        membership = _Membership(self)
        try:
            try:
                await self._until_stopped(membership.serve())
            finally:
                await membership.leave()
        except Error as error:
            # A worker outlasts this limit, but a join would be refused until someone steps in.
            if error.reason == "TOO_MANY_LOCKS" or not self.engine.is_transient(error):
                raise
            if not self._should_stop() and not self.engine.is_closed:
                log.warning("not serving %r; joining again: %s", self.request["name"], error)
                await self._until_stopped(sleep(0 if membership.has_joined else RETRY_PAUSE))

    async def _until_stopped(self, work: Awaitable[None]) -> None:
        with suppress(Interrupted):
            async with until(self._stopped):
                await work

    async def _stopped(self) -> None:
        while not self._should_stop():
            await sleep(STOP_POLL)

    def _should_stop(self) -> bool:
        return self.is_stopping or (self._stop is not None and self._stop.is_set())


class _Membership:
    """One join, and the slots that it is granted."""

    _session: Session

    def __init__(self, member: Member) -> None:
        self._member, self._engine = member, member.engine
        self._identity = {"name": member.request["name"], "owner": secrets.token_hex(8)}
        self.has_joined = self._may_have_joined = False
        self._highest_token = 0
        self._slots: dict[Slot, asyncio.Task[None]] = {}
        self._starting = asyncio.Lock()
        self._drain: asyncio.Task[Json] | None = None
        self._draining = Tasks()

    async def serve(self) -> None:
        """Joins, and raises once the session has ended. `leave` must follow in any case."""
        check_writable(self._engine.settings)
        session = self._session = await self._member.session()
        session.holdings.members[self._identity["owner"]] = self._on_grant
        self._may_have_joined = True
        try:
            await session.execute("/v1/slots/join", self._member.request | self._identity)
        except Error as error:
            self._may_have_joined = error.may_have_applied
            del session.holdings.members[self._identity["owner"]]
            raise
        self.has_joined = True
        await session.ended.wait()
        raise session.error(may_have_applied=False)

    async def leave(self) -> None:
        """Waits for the calls, while the slots of those that have ended already move on."""
        if not self._may_have_joined or self._session.loss:
            return
        self._drain = self._draining.spawn(self._send_leave(drain=True))
        for slot in self._slots:
            slot._holding.step_down()
        if self._slots:
            await asyncio.wait(self._slots.values())
        self._session.holdings.members.pop(self._identity["owner"], None)
        self._draining.cancel()
        try:
            # This acknowledges an interrupted join, which therefore cannot apply later.
            await self._send_leave(drain=False)
        except (SessionLost, PermissionDenied):
            # Denied only if the session has no such member.
            pass
        except Error as error:
            self._session.abandon(error)
            raise

    async def _send_leave(self, *, drain: bool) -> Json:
        return await self._session.execute("/v1/slots/leave", self._identity | {"drain": drain})

    def _on_grant(self, grant: Json, revision: int) -> None:
        if (token := int(grant["token"])) <= self._highest_token:
            return
        self._highest_token = token
        if self._drain:
            self._draining.spawn(self._decline(grant, revision, self._drain))
            return
        slot = self._hold(grant, revision)
        self._slots[slot] = self._member.serving.spawn(self._serve(slot))

    def _hold(self, grant: Json, revision: int) -> Slot:
        contender = self._identity | {"name": grant["lock"]}
        response = {"term": grant["token"], "request": 0, "header": {"revision": revision}}
        return Slot(self._engine, self._session, contender, response)

    async def _decline(self, grant: Json, revision: int, drain: asyncio.Task[Json]) -> None:
        # Until the member drains, the slot would come straight back.
        await asyncio.shield(drain)
        await self._resign(self._hold(grant, revision))

    async def _serve(self, slot: Slot) -> None:
        turn = self._member.turns[slot.index]
        try:
            if await acquire(turn, EARLIER_CALL_GRACE):
                await self._use_turn(slot, turn)
            else:
                log.warning("the earlier work on %r is still running; giving it up", slot.name)
            await self._resign(slot)
        finally:
            del self._slots[slot]

    async def _use_turn(self, slot: Slot, turn: asyncio.Semaphore) -> None:
        try:
            if (pause := self._member.next_start.pop(slot.index, 0) - now()) > 0:
                await slot.wait_stepping_down(pause)
            await self._call(slot)
        except RuntimeError as error:
            # Other members may have the threads that this one lacks.
            self._member.failure, self._member.is_stopping = error, True
        finally:
            turn.release()
        # A slot that nobody asked for may be granted again at once.
        if slot.lost == RELEASED and not slot._holding.was_asked:
            self._member.next_start[slot.index] = now() + RETRY_PAUSE
        await slot.wait_stepping_down(RETRY_PAUSE)

    async def _call(self, slot: Slot) -> None:
        calls, ended = self._member.calls, asyncio.Event()
        async with self._starting:
            # One for each turn of the loop, since starting many threads would delay renewals.
            await sleep(0)
            if slot.stepping_down:
                return
            calls.start(slot, lambda: self._engine.post(ended.set))
        with suppress(Interrupted):
            async with until(slot.wait_lost):
                await ended.wait()
        if not ended.is_set():
            calls.interrupt(slot)
            await ended.wait()

    async def _resign(self, slot: Slot) -> None:
        try:
            await slot.release()
        except LockLost as error:
            # The loss of a session is logged once, and not for each slot.
            if not self._session.loss:
                log.warning("%s", str(error))
