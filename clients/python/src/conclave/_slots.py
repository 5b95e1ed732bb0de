"""Slots: a fixed number of fenced shards, spread over the members that serve them."""

import asyncio
import operator
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from ._deadlines import no_deadline
from ._elections import HANDOVER_PATIENCE, Election, Leader
from ._engine import Link, Remote, brief, remote, waker, writing
from ._handlers import check_handler
from ._membership import Calls, Member, Slot
from ._slot_calls import TaskCalls
from ._tasks import SIGNAL_POLL, Stop, wait_for
from ._wire import Data, Json, Seconds, decode, encode, invalid, require

_DRAIN = "/v1/slots/drain"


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
    benched: float = 0.0
    """For how many more seconds new slots avoid it, because it has failed."""
    bench_reason: str = ""
    """Why it is benched, as text for people."""
    drained: bool = False
    """Whether its value is drained; see `Slots.drain`."""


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
        up after a second, which may bench this instance. Each slot proclaims `value`, which should
        differ between instances.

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

    @brief
    async def owner(self, index: int) -> Leader | None:
        """The owner of a slot, if any. Linearizable."""
        return await self._election(index)._read_leader()

    @brief
    async def members(self) -> list[SlotMember]:
        """The members and their slots, in the order in which they joined. Linearizable."""
        response = await self._engine.transport.call("/v1/slots/list", {"name": self.name})
        return [_slot_member(it) for slots in response["slots"] for it in slots["members"]]

    @remote
    async def transfer(
        self, index: int, to: Data | None = None, within: Seconds | None = None
    ) -> Leader:
        """Moves a slot, and returns its new owner. See `Election.transfer`.

        It goes to the member whose value is `to`, or else to the other member with the fewest.
        """
        return await self._election(index).transfer(to, within)

    @remote
    @writing
    async def drain(self, value: Data) -> None:
        """Moves all slots away from the members with this value, and waits until they own none.

        They get none until `resume`, even if they restart. Interrupting this call does not undo
        it, and it is safe to repeat.
        """
        body, subject = {"name": self.name, "value": encode(value)}, f"the drain of {value!r}"
        await self._engine.waits.see_through(_DRAIN, body, HANDOVER_PATIENCE, subject)

    @brief
    @writing
    async def resume(self, value: Data) -> None:
        """Ends the drain and the bench of this value. Does not wait for slots to move."""
        body = {"name": self.name, "value": encode(value), "resume": True}
        await self._engine.transport.call(_DRAIN, body)

    def _election(self, index: int) -> Election:
        if not 0 <= (index := operator.index(index)) < self.count:
            raise invalid(f"the index must be between 0 and {self.count - 1}, but is {index}")
        return Election(self._link, f"{self.name}/{index:d}")

    def _member(self, calls: Calls, value: Data, stop: Stop | None) -> Member:
        request = {"name": self.name, "count": self.count, "value": encode(value)}
        return Member(self._engine, request, calls, stop)


def _slot_member(member: Json) -> SlotMember:
    require(member, "drained")
    return SlotMember(
        value=decode(member["value"]),
        session_id=int(member["session_id"]),
        session_name=member["session_name"],
        slots=tuple(member["slots"]),
        stepping_down=tuple(member["stepping_down"]),
        draining=member["draining"],
        benched=int(member["benched_ms"]) / 1000,
        bench_reason=member["bench_reason"],
        drained=member["drained"],
    )
