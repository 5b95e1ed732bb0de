"""Leader election."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from ._clock import sleep
from ._deadlines import no_deadline
from ._engine import Link, Remote, brief, remote, writing
from ._grants import Contention, Held
from ._handlers import check_handler, check_ran
from ._holdings import RELEASED
from ._streams import Emit, Stream
from ._tasks import RETRY_PAUSE, STOP_POLL, Interrupted, Stop, log, until, wait_for
from ._wire import Data, Json, Seconds, decode, encode, invalid, millis, present, seconds
from .errors import Error, Loss

PRIORITY_MAX = 2**32 - 1
# The cluster's default for a transfer's deadline.
TRANSFER_WITHIN = 30.0
# For how long a transfer that is due, or a drain, outlasts an outage.
HANDOVER_PATIENCE = 60.0


@dataclass(frozen=True)
class Leader:
    """A leader and the value that it has proclaimed."""

    term: int
    value: bytes
    session_id: int


class Leadership(Held):
    """A won election. `token` is its term, and no term has two leaders."""

    _SERVICE, _TOKEN_FIELD, _RELEASE = "election", "term", "resign"
    _has_failed = False

    @property
    def stepping_down(self) -> bool:
        """Whether to stop working, since it was asked to step down or is `lost`. Makes no call.

        After a request it is still held, and guards writes, until it is released or forced out.
        """
        return self._holding.was_asked or self.lost is not None

    async def wait_stepping_down(self, timeout: Seconds | None = None) -> bool:
        """Waits until `stepping_down` is set; returns False after `timeout` seconds."""
        try:
            if not self.stepping_down:
                await self._wait_stepping_down(timeout)
        except Error as error:
            if error.reason != "CLIENT_CLOSED":
                raise
            return True
        return self.stepping_down

    @remote
    async def _wait_stepping_down(self, timeout: Seconds | None) -> None:
        await wait_for(self._holding.stepping_down, seconds(timeout, "wait_stepping_down: timeout"))

    async def _wait_released(self) -> None:
        """Never ends after a loss, which cancels the block of the leadership."""
        with suppress(Error):
            await self.wait_lost()
        if self.lost != RELEASED:
            await asyncio.Event().wait()

    @brief
    @writing
    async def proclaim(self, value: Data) -> None:
        """Publishes a new value to observers. Raises `LockLost` if the term is over."""
        body = self._identity | {"value": encode(value)}
        await self._session.execute("/v1/election/proclaim", body)

    async def _send_release(self, body: Json) -> Json:
        return await super()._send_release(body | {"failed": True} if self._has_failed else body)


class Campaign(Contention[Leadership]):
    def __init__(self, link: Link, body: Json, wait: Seconds | None) -> None:
        super().__init__(link, Leadership, "campaign", body["name"], body, owner=None, wait=wait)


class Candidacy(Campaign):
    """The repeated campaign of a leader loop."""

    def __init__(self, link: Link, body: Json, stop: Stop | None) -> None:
        super().__init__(link, body, wait=None)
        self._stop, self._pause = stop, 0.0

    @property
    def is_stopped(self) -> bool:
        return self._stop is not None and self._stop.is_set()

    @remote
    async def _acquire(self, owner: str, outer: list[Held]) -> Leadership:
        with suppress(Interrupted):
            async with until(self._stopped):
                await sleep(self._pause)
                leadership = await super()._acquire(owner, outer)
                if self._stop is not None:
                    leadership._session._tasks.spawn(self._step_down_once_stopped(leadership))
                return leadership
        raise Error("the leader loop was stopped", "CANCELLED")

    async def _step_down_once_stopped(self, leadership: Leadership) -> None:
        while not self.is_stopped:
            if await leadership.wait_stepping_down(STOP_POLL):
                return
        leadership._holding.step_down()

    @contextmanager
    def serving(self, term: Leadership) -> Iterator[None]:
        """Has the resignation report a failure, or a priority would win the next term too."""
        try:
            yield
        except Exception:
            is_unasked = not (term.stepping_down or self.is_stopped)
            term._has_failed = is_unasked and "priority" in self._body
            raise

    def should_retry(self, error: Exception, term: Leadership | None) -> bool:
        """Whether to go on after a campaign, or the `term` that it won, raised `error`."""
        if isinstance(error, Error) and error.reason == "CLIENT_CLOSED":
            return False
        was_lost = term and term.lost not in (None, Loss("released"), Loss("forked"))
        was_asked = term and term._holding.was_asked and not (self.is_stopped or term._is_inherited)
        if not (was_lost or was_asked or self._engine.is_transient(error)):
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

    def campaign(
        self,
        value: Data = b"",
        *,
        wait: Seconds | None = None,
        priority: int = 0,
        preempt_after: Seconds | None = None,
    ) -> Contention[Leadership]:
        """A candidacy that proclaims `value` once elected. Enter it, or call `acquire`.

        Waiters with a higher `priority` lead first, and ties are FIFO. One that is next and has
        waited for `preempt_after` seconds starts a transfer from a leader with a lower priority.
        """
        return Campaign(self._link, self._request(value, priority, preempt_after), wait)

    async def lead(
        self,
        serve: Callable[[Leadership], Awaitable[object]],
        value: Data = b"",
        *,
        priority: int = 0,
        preempt_after: Seconds | None = None,
        stop: Stop | None = None,
    ) -> None:
        """Campaigns, and runs `serve` in each term that it wins. Outlasts outages.

        `serve` should return once its leadership is `stepping_down`; this then resigns and
        campaigns again, and logs any error. It is cancelled when its term ends. If it returns or
        raises unasked, this resigns and does the same, except that it campaigns again after an
        error of an outage, such as `Unavailable`. With a `priority`, raising unasked twice benches
        `value`, so that others lead for a while. Once `stop` is set, the leadership is
        `stepping_down`, and no further term begins. See `campaign` for the rest.
        """
        check_handler(serve)
        candidacy = Candidacy(self._link, self._request(value, priority, preempt_after), stop)
        while not candidacy.is_stopped:
            leadership = None
            try:
                with no_deadline():
                    async with candidacy as leadership:
                        with candidacy.serving(leadership), suppress(Interrupted):
                            async with until(leadership._wait_released):
                                check_ran(await serve(leadership))
                        was_asked = leadership._holding.was_asked
                if not was_asked:
                    return
            except Exception as error:
                if not candidacy.should_retry(error, leadership):
                    raise

    @remote
    @writing
    async def transfer(self, to: Data | None = None, within: Seconds | None = None) -> Leader:
        """Asks the leader to step down, and returns its successor once that leads.

        The successor is the candidate whose value is `to`, or else the first waiter. A leader that
        has not resigned `within` (30) seconds is forced out, and the successor then waits until it
        resigns, for at most its TTL. Interrupting this call does not stop the transfer.
        """
        target = None if to is None else encode(to)
        body = present(name=self.name, to=target, within_ms=millis(within, "transfer: within"))
        path, subject = "/v1/election/transfer", f"the transfer of {self.name!r}"
        patience = (TRANSFER_WITHIN if within is None else seconds(within)) + HANDOVER_PATIENCE
        transport, waits = self._engine.transport, self._engine.waits
        if leader := await self.leader():
            # The term keeps a retry from ending the successor's term too.
            call = waits.see_through(path, body | {"term": leader.term}, patience, subject)
        else:
            call = transport.call(path, body, idempotent=False, waits=True)
        successor = _leader(await call)
        assert successor is not None
        return successor

    @brief
    async def leader(self) -> Leader | None:
        """The current leader, if any. Linearizable."""
        return await self._read_leader()

    async def _read_leader(self) -> Leader | None:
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

    def _request(self, value: Data, priority: int, preempt_after: Seconds | None) -> Json:
        if not 0 <= priority <= PRIORITY_MAX:
            raise invalid(f"the priority must be between 0 and {PRIORITY_MAX:,}, but is {priority}")
        rank = present(
            priority=priority, preempt_after_ms=millis(preempt_after, "campaign: preempt_after")
        )
        # A preemption means nothing without a priority.
        return {"name": self.name, "value": encode(value)} | (rank if priority else {})


def _leader(response: Json) -> Leader | None:
    if not (leader := response.get("leader")):
        return None
    return Leader(int(leader["term"]), decode(leader["value"]), int(leader["session_id"]))
