"""Leader election."""

from dataclasses import dataclass

from ._engine import Link, Remote, remote
from ._grants import Contention, Held
from ._streams import Emit, Stream
from ._wire import Data, Json, decode, encode


@dataclass(frozen=True)
class Leader:
    """A leader and the value that it has proclaimed."""

    term: int
    value: bytes
    session_id: int


class Leadership(Held):
    """A won election. `token` is its term, and no term has two leaders."""

    _SERVICE, _TOKEN_FIELD, _RELEASE = "election", "term", "resign"

    @remote
    async def proclaim(self, value: Data) -> None:
        """Publishes a new value to observers. Raises `LockLost` if the term is over."""
        await self._session.ask("/v1/election/proclaim", self._identity | {"value": encode(value)})


class Election(Remote):
    """An election. It must not have the name of a lock."""

    def __init__(self, link: Link, name: str) -> None:
        super().__init__(link)
        self._link, self.name = link, name

    def campaign(self, value: Data = b"", *, wait: float | None = None) -> Contention[Leadership]:
        """A candidacy that proclaims `value` once elected. Enter it, or call `acquire`."""
        body = {"name": self.name, "value": encode(value)}
        return Contention(
            self._link, Leadership, "campaign", self.name, body, owner=None, wait=wait
        )

    @remote
    async def leader(self) -> Leader | None:
        """The current leader, if any. Linearizable."""
        return _leader(
            await self._engine.transport.call("/v1/election/leader", {"name": self.name})
        )

    @remote
    async def observe(self) -> Stream[Leader | None]:
        """Streams the current leader and then every change, in order and without gaps."""
        request: Json = {"name": self.name}

        async def produce(emit: Emit[Leader | None]) -> None:
            async def deliver(message: Json) -> None:
                await emit([_leader(message)])
                request["after_revision"] = message["revision"]

            await self._engine.transport.stream("/v1/election/observe", request, deliver)

        return Stream(self._engine, produce)


def _leader(response: Json) -> Leader | None:
    if not (leader := response.get("leader")):
        return None
    return Leader(int(leader["term"]), decode(leader["value"]), int(leader["session_id"]))
