"""Counters, barriers and sequences."""

from dataclasses import dataclass

from ._engine import Link, Remote, brief, remote, writing
from ._wire import Data, Fence, Seconds, decode, encode, encode_guard, millis, present, seconds


class Counter(Remote):
    """A 64-bit counter; a missing one reads as 0. Each change applies exactly once."""

    def __init__(self, link: Link, name: str) -> None:
        super().__init__(link)
        self.name = name

    @brief
    async def get(self) -> int:
        """The value. Linearizable."""
        response = await self._engine.transport.call("/v1/counter/get", {"name": self.name})
        return int(response.get("value", 0))

    @brief
    @writing
    async def add(
        self,
        amount: int = 1,
        *,
        min: int | None = None,
        max: int | None = None,
        ephemeral: bool = False,
        guard: Fence | None = None,
    ) -> int:
        """Returns the new value, or raises `Conflict` if it would be out of bounds.

        If an `ephemeral` call creates the counter, it is deleted when the session ends.
        """
        body = present(name=self.name, amount=amount, min=min, max=max, bound=ephemeral)
        body |= present(guard=encode_guard(guard))
        session = await self._engine.session(for_ephemeral=ephemeral)
        return int((await session.execute("/v1/counter/add", body))["value"])

    @brief
    @writing
    async def set(
        self, value: int, *, expected: int | None = None, guard: Fence | None = None
    ) -> None:
        """Sets the value, or raises `Conflict` if the current one is not `expected`."""
        if value is None:
            raise TypeError("the value must be an int, not None")
        body = present(name=self.name, value=value, expected=expected, guard=encode_guard(guard))
        await (await self._engine.session()).execute("/v1/counter/set", body)

    @remote
    async def wait(self, at_least: int, *, wait: Seconds | None = None) -> int:
        """Waits until the value reaches a threshold, however briefly, and returns that value."""
        session, body = await self._engine.session(), {"name": self.name, "at_least": at_least}
        response = await self._engine.waits.run(
            lambda left: session.wait("/v1/counter/wait", body, left),
            seconds(wait, "counter.wait: wait"),
            subject=f"the counter {self.name!r} to reach {at_least}",
        )
        return int(response["value"])

    @brief
    @writing
    async def delete(self, *, guard: Fence | None = None) -> int:
        """Deletes the counter, and returns its last value."""
        body = present(name=self.name, guard=encode_guard(guard))
        session = await self._engine.session()
        return int((await session.execute("/v1/counter/delete", body))["value"])


@dataclass(frozen=True)
class Passage:
    """Parties that pass together have the same `generation`; `index` is the arrival order."""

    generation: int
    index: int


class Barrier(Remote):
    """A reusable barrier."""

    def __init__(self, link: Link, name: str, parties: int) -> None:
        super().__init__(link)
        self.name, self.parties = name, parties

    @remote
    @writing
    async def wait(self, *, wait: Seconds | None = None, party: str | None = None) -> Passage:
        """Waits for all parties. One that times out or is interrupted leaves.

        An arrival replaces a waiting `party` of the same name, whose wait fails with the reason
        `CANCELLED`, so a restarted process counts once.
        """
        wait = seconds(wait, "barrier.wait: wait")
        millis(wait)
        session, waits = await self._engine.session(), self._engine.waits
        body = present(name=self.name, parties=self.parties, party=party or None)
        arrival = session.wait(
            "/v1/barrier/wait", body, wait, via=lambda it: waits.attend(it, wait)
        )
        response = await waits.supervise(arrival, wait, f"the barrier {self.name!r}")
        return Passage(int(response["generation"]), response["index"])


@dataclass(frozen=True)
class SequenceKey:
    """A number of a sequence, and the key that was put for it."""

    number: int
    key: bytes


class Sequence(Remote):
    """Keys under `NAME/` with increasing numbers that are never reused."""

    def __init__(self, link: Link, name: str) -> None:
        super().__init__(link)
        self.name = name

    @brief
    @writing
    async def next(
        self, value: Data = b"", *, ephemeral: bool = False, guard: Fence | None = None
    ) -> SequenceKey:
        """Puts the next key, exactly once. An `ephemeral` key ends with the session."""
        body = present(name=self.name, value=encode(value), guard=encode_guard(guard))
        session = await self._engine.session(for_ephemeral=ephemeral)
        body["lease"] = session.id if ephemeral else 0
        response = await session.execute("/v1/keys/next", body)
        return SequenceKey(int(response["number"]), decode(response["key"]))

    @brief
    @writing
    async def forget(self) -> None:
        """Restarts the numbering. The keys remain."""
        await self._engine.transport.call("/v1/keys/forget", {"name": self.name}, idempotent=False)
