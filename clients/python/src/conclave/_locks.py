"""Exclusive locks, shared locks and semaphores."""

from dataclasses import dataclass

from ._engine import Engine, Link, brief
from ._grants import Contention, Held
from ._holdings import RELEASED
from ._requests import Request
from ._session import Session
from ._wire import Json, Seconds, invalid, millis, present

RELEASE = "/v1/lock/release"
AT_LEAST_MS_MAX = 24 * 3600 * 1000


@dataclass(frozen=True)
class LockSpec:
    """A lock and its mode: exclusive, `shared`, or `permits` (1) of a semaphore's `limit`."""

    name: str
    shared: bool = False
    limit: int | None = None
    permits: int | None = None


def encode_spec(spec: LockSpec) -> Json:
    return present(name=spec.name, shared=spec.shared, limit=spec.limit, permits=spec.permits)


class Grant(Held):
    """A held lock, or several. `token` exceeds those of all earlier conflicting grants."""

    _SERVICE, _TOKEN_FIELD, _RELEASE = "lock", "token", "release"

    def __init__(self, engine: Engine, session: Session, contender: Json, response: Json) -> None:
        super().__init__(engine, session, contender, response)
        # Has the one request that releases it, from whichever thread came first.
        self._release_request: dict[None, Request] = {}
        self._release_response: Json | None = None

    @brief
    async def downgrade(self) -> None:
        """Makes an exclusive grant shared, with the same token. There is no upgrade."""
        await self._session.execute("/v1/lock/downgrade", self._identity)

    def _release_blocking(self) -> None:
        """Makes the first attempt directly. The engine does the rest, even after an interrupt."""
        engine = self._engine
        if not self.lost and engine.direct.is_free():
            try:
                self._attempt_release(engine)
            except (KeyboardInterrupt, SystemExit):
                engine.settle_before_exit()
                raise
        if self._release_response is None or self._release_response.get("lost"):
            super()._release_blocking()

    def _attempt_release(self, engine: Engine) -> None:
        session, request = self._session, Request()
        try:
            session.requests.begin(request)
            if self._release_request.setdefault(None, request) is request:
                # From here on, the grant's absence from an event is no loss.
                self._holding.loss = self._holding.loss or RELEASED
                body = self._release_body() | session.id_fields(request.number)
                self._release_response = engine.direct.attempt(RELEASE, body, request)
        finally:
            if self._release_request.get(None) is not request:
                session.requests.unfinished.pop(request, None)
            engine.post(self._abandon)

    async def _send_release(self, body: Json) -> Json:
        request = self._release_request.setdefault(None, Request())
        if self._release_response is None:
            return await self._session.execute(RELEASE, body, request)
        self._session.requests.unfinished.pop(request, None)
        return self._release_response

    def _release_body(self) -> Json:
        # By default the latest reentrant acquire is undone, which may yet be cancelled.
        return self._identity | {"entry": self._request}


class MinimumHold(Contention[Grant]):
    """A try for a lock with `at_least_ms` among its `options`."""

    def __init__(
        self,
        link: Link,
        specs: list[LockSpec],
        options: Json,
        owner: str | None,
        wait: Seconds | None,
    ) -> None:
        name = specs[0].name
        if specs != [LockSpec(name)]:
            raise invalid("at_least needs a single exclusive lock")
        if millis(wait):
            raise invalid("a lock with at_least cannot wait")
        if (at_least_ms := options["at_least_ms"]) > AT_LEAST_MS_MAX:
            raise invalid(f"at_least must be at most 24 hours, not {at_least_ms / 1000} seconds")
        body = options | {"name": name}
        super().__init__(link, Grant, "acquire", name, body, owner=owner, wait=0)
