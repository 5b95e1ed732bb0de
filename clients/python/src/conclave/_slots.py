"""Slots: a fixed number of fenced shards, spread over the members that serve them."""

import asyncio
import operator
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from ._deadlines import no_deadline
from ._elections import Election, Leader
from ._engine import Link, Remote, remote, waker
from ._handlers import check_handler
from ._membership import Calls, Member, Slot
from ._slot_calls import TaskCalls
from ._tasks import SIGNAL_POLL, Stop, wait_for
from ._wire import Data, Json, decode, encode, invalid, needing_upgrade


@dataclass(frozen=True, kw_only=True)
class SlotMember:
    """A caller of `Slots.serve`. Later versions may add fields."""

    value: bytes
    session_id: int
    session_name: str
    slots: tuple[int, ...]
    """The indexes of its slots, ascending."""
    stepping_down: tuple[int, ...]
    """Those of them that it has been asked to give up."""
    draining: bool
    """Whether it is about to leave."""


class Slots(Remote):
    """`count` slots, spread evenly over the live members. Slot 7 is the election `NAME/7`."""

    def __init__(self, link: Link, name: str, count: int) -> None:
        super().__init__(link)
        self._link, self.name, self.count = link, name, operator.index(count)
        if not name:
            raise invalid("the name of the slots must not be empty", "INVALID_NAME")
        if count < 1:
            raise invalid(f"the count must be positive, but is {count}", "INVALID_COUNT")

    async def serve(
        self,
        work: Callable[[Slot], Awaitable[object]],
        value: Data = b"",
        *,
        stop: Stop | None = None,
    ) -> None:
        """Joins as a member, and runs `work` in a task for each slot it owns. Outlasts outages.

        `work` must return once its slot is `stepping_down`, since only then does the slot move. It
        is cancelled if the slot is lost. If it ends earlier, that is logged, and the slot is given
        up after a second, to be granted again. Each slot proclaims `value`.

        Setting `stop` asks all slots to step down, and cancelling this call cancels their work.
        Either way, this waits for the work and leaves.
        """
        check_handler(work)
        done = asyncio.Event()
        with no_deadline():
            calls = TaskCalls(work)
            member = self._member(calls, value, stop)
            running = member.engine.start(member.run(), waker(done))
        try:
            # The loop would sleep through a signal that went to another thread.
            while not await wait_for(done, SIGNAL_POLL):
                pass
        finally:
            member.is_stopping = True
            await calls.close()
            await done.wait()
        running.result()

    @remote
    async def owner(self, index: int) -> Leader | None:
        """The owner of a slot, if any. Linearizable."""
        if not 0 <= (index := operator.index(index)) < self.count:
            raise invalid(f"the index must be between 0 and {self.count - 1}, but is {index}")
        return await Election(self._link, f"{self.name}/{index:d}").leader()

    @remote
    async def members(self) -> list[SlotMember]:
        """The members and their slots, in the order in which they joined. Linearizable."""
        with needing_upgrade("slots"):
            response = await self._engine.transport.call("/v1/slots/list", {"name": self.name})
        return [_slot_member(it) for slots in response["slots"] for it in slots["members"]]

    def _member(self, calls: Calls, value: Data, stop: Stop | None) -> Member:
        request = {"name": self.name, "count": self.count, "value": encode(value)}
        return Member(self._engine, request, calls, stop)


def _slot_member(member: Json) -> SlotMember:
    return SlotMember(
        value=decode(member["value"]),
        session_id=int(member["session_id"]),
        session_name=member["session_name"],
        slots=tuple(member["slots"]),
        stepping_down=tuple(member["stepping_down"]),
        draining=member["draining"],
    )
