"""Exclusive locks, shared locks and semaphores."""

from dataclasses import dataclass

from ._engine import Link, remote
from ._grants import Contention, Held
from ._wire import Json, Seconds, invalid, millis, needing_upgrade, present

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

    @remote
    async def downgrade(self) -> None:
        """Makes an exclusive grant shared, with the same token. There is no upgrade."""
        await self._session.execute("/v1/lock/downgrade", self._identity)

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

    async def _acquire(self, owner: str, outer: list[Held]) -> Grant:
        with needing_upgrade("at_least"):
            return await super()._acquire(owner, outer)
