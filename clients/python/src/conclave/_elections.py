"""Leader election."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass

from ._clock import sleep
from ._deadlines import no_deadline
from ._engine import Link, Remote, remote
from ._grants import Contention, Held
from ._handlers import check_handler, check_ran
from ._streams import Emit, Stream
from ._tasks import RETRY_PAUSE, STOP_POLL, Interrupted, Stop, log, until
from ._wire import Data, Json, Seconds, decode, encode
from .errors import Error, Loss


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
        body = self._identity | {"value": encode(value)}
        await self._session.execute("/v1/election/proclaim", body)


class Candidacy(Contention[Leadership]):
    """The repeated campaign of a leader loop."""

    def __init__(self, link: Link, name: str, value: Data, stop: Stop | None) -> None:
        body = {"name": name, "value": encode(value)}
        super().__init__(link, Leadership, "campaign", name, body, owner=None, wait=None)
        self._stop, self._pause = stop, 0.0

    @property
    def is_stopped(self) -> bool:
        return self._stop is not None and self._stop.is_set()

    @remote
    async def _acquire(self, owner: str, outer: list[Held]) -> Leadership:
        with suppress(Interrupted):
            async with until(self._stopped):
                await sleep(self._pause)
                return await super()._acquire(owner, outer)
        raise Error("the leader loop was stopped", "CANCELLED")

    def should_retry(self, error: Exception, loss: Loss | None) -> bool:
        """Whether to go on after a campaign, or a term that ended with `loss`, raised `error`."""
        if isinstance(error, Error) and error.reason == "CLIENT_CLOSED":
            return False
        was_lost = loss not in (None, Loss("released"), Loss("forked"))
        if not was_lost and not self._engine.is_transient(error):
            return False
        if not self.is_stopped:
            details = None if isinstance(error, Error) else error
            message = "not leading %r; campaigning again: %s"
            log.warning(message, self._name, error, exc_info=details)
        self._pause = RETRY_PAUSE
        return True

    async def _stopped(self) -> None:
        while not self.is_stopped:
            await sleep(STOP_POLL if self._stop else 3600)


class Election(Remote):
    """An election. It must not have the name of a lock."""

    def __init__(self, link: Link, name: str) -> None:
        super().__init__(link)
        self._link, self.name = link, name

    def campaign(self, value: Data = b"", *, wait: Seconds | None = None) -> Contention[Leadership]:
        """A candidacy that proclaims `value` once elected. Enter it, or call `acquire`."""
        body = {"name": self.name, "value": encode(value)}
        return Contention(
            self._link, Leadership, "campaign", self.name, body, owner=None, wait=wait
        )

    async def lead(
        self,
        serve: Callable[[Leadership], Awaitable[object]],
        value: Data = b"",
        *,
        stop: Stop | None = None,
    ) -> None:
        """Campaigns, and runs `serve` in each term that it wins. Outlasts outages.

        `serve` is cancelled when its term ends. If it returns or raises earlier, this resigns and
        does the same, except that it campaigns again after an error of an outage, such as
        `Unavailable`. Once `stop` is set, no further term begins.
        """
        check_handler(serve)
        candidacy = Candidacy(self._link, self.name, value, stop)
        while not candidacy.is_stopped:
            leadership = None
            try:
                with no_deadline():
                    async with candidacy as leadership:
                        with suppress(Interrupted):
                            async with until(leadership.wait_lost):
                                check_ran(await serve(leadership))
                return
            except Exception as error:
                if not candidacy.should_retry(error, leadership.lost if leadership else None):
                    raise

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
