"""What locks and elections share: contending, holding and giving up."""

import asyncio
import secrets
from collections.abc import Hashable
from contextlib import suppress
from typing import ClassVar, Generic, TypeVar

from ._engine import Engine, Link, Remote, Resource, remote
from ._session import Session
from ._tasks import wait_for
from ._wire import Json, millis, revision_of
from .errors import Error, LockLost, Loss, PermissionDenied, SessionLost


class Held(Resource):
    """A granted lock or leadership. Pass `token` to the resource that it protects."""

    _SERVICE: ClassVar[str]
    _TOKEN_FIELD: ClassVar[str]
    _RELEASE: ClassVar[str]

    def __init__(self, engine: Engine, session: Session, contender: Json, response: Json) -> None:
        super().__init__(engine)
        self.name: str = contender["name"]
        self.token = int(response[self._TOKEN_FIELD])
        self._session = session
        self._identity = contender | {self._TOKEN_FIELD: self.token}
        self._request: int = response["request"]
        self._holding = session.hold(self.token, revision_of(response))
        self._releasing: asyncio.Task[None] | None = None

    @property
    def lost(self) -> Loss | None:
        """Why it is no longer held, or None. Makes no call.

        Expiry shows here before the cluster can grant it to another; a forced release shows
        shortly after. The reason is `released` after a release, and `forked` in a child process.
        """
        if self._is_inherited:
            return Loss("forked")
        return self._holding.loss or self._session.loss

    def check(self) -> None:
        """Raises `LockLost` if `lost` is set."""
        if loss := self.lost:
            raise self._error(loss)

    @remote
    async def wait_lost(self, timeout: float | None = None) -> Loss | None:
        """Waits until `lost` is set, and returns it; None after `timeout` seconds."""
        await wait_for(self._holding.ended, timeout)
        return self.lost

    @remote
    async def release(self) -> None:
        """Gives it up, even if the caller is interrupted. Raises `LockLost` if it was lost."""
        await asyncio.shield(self._start_release())

    def _abandon(self) -> None:
        self._start_release()

    def _start_release(self) -> asyncio.Task[None]:
        if self._releasing is None:
            self._releasing = self._engine.cleanups.spawn(self._release(self.lost))
            self._session.holdings.discard(self._holding)
            self._holding.lose(self.lost or Loss("released"))
        return self._releasing

    async def _release(self, loss: Loss | None) -> None:
        # A lost grant is released too: that ends its lock-delay and frees the rest of a set.
        try:
            path = f"/v1/{self._SERVICE}/{self._RELEASE}"
            if (await self._session.ask(path, self._release_body())).get("lost"):
                loss = loss or Loss("key_deleted")
        except (LockLost, PermissionDenied) as error:
            # A session needs no permission to release what it holds.
            forced = error.metadata.get("forced")
            loss = loss or (Loss("forced", forced) if forced else Loss("key_deleted"))
        except SessionLost:
            loss = loss or self._session.loss
        except Error as error:
            self._session.abandon(error)
            raise
        if loss:
            self._holding.loss = loss
            raise self._error(loss)

    def _release_body(self) -> Json:
        return self._identity

    def _error(self, loss: Loss) -> LockLost:
        metadata = {"loss": loss.reason, "detail": loss.detail}
        return LockLost(f"{self.name!r} is no longer held: {loss}", "NOT_HOLDER", False, metadata)


H = TypeVar("H", bound=Held)


class Contention(Remote, Generic[H]):
    """A request for a lock or leadership. Reusable, and safe to share between threads and tasks.

    As a context manager it releases at the end of the block, and raises `LockLost` there if the
    grant was lost meanwhile.
    """

    def __init__(
        self,
        link: Link,
        kind: type[H],
        method: str,
        name: str,
        body: Json,
        *,
        owner: str | None,
        wait: float | None,
    ) -> None:
        super().__init__(link)
        millis(wait)
        self._kind, self._method, self._name, self._body = kind, method, name, body
        self._owner, self._wait = owner, wait
        self._entered: dict[Hashable, list[H]] = {}

    @remote
    async def acquire(self) -> H:
        """Waits for the grant, in FIFO order. An interrupted call leaves nothing behind."""
        session, service = await self._engine.session(), self._kind._SERVICE
        # Distinct owners make the threads and tasks of one session exclude each other.
        owner = secrets.token_hex(8) if self._owner is None else self._owner
        contender = {"name": self._name, "owner": owner}

        async def cancel(request: int) -> None:
            body = contender | {"session_id": session.id, "request": request}
            # Denied only if the session has nothing to cancel.
            with suppress(PermissionDenied):
                await session.repeat(f"/v1/{service}/cancel", lambda: body)

        path, body = f"/v1/{service}/{self._method}", self._body | {"owner": owner}
        response = await session.wait(path, body, self._wait, cancel)
        return self._kind(self._engine, session, contender, response)

    async def __aenter__(self) -> H:
        held = await self.acquire()
        self._push(asyncio.current_task(), held)
        return held

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if held := self._pop(asyncio.current_task()):
            try:
                await held.release()
            except Error:
                # An exception from the block matters more than a loss.
                if kind is None:
                    raise

    def _push(self, caller: Hashable, held: H) -> None:
        self._entered.setdefault(caller, []).append(held)

    def _pop(self, caller: Hashable) -> H | None:
        """The grant of the caller's innermost block; None if it belongs to the parent process."""
        if caller not in self._entered and len(self._entered) == 1:
            # Frameworks may end a block in another thread or task than the one that began it.
            (caller,) = self._entered
        held = self._entered[caller][-1]
        self._forget(caller, held)
        return None if held._is_inherited else held

    def _forget(self, caller: Hashable, held: H) -> None:
        if held in (stack := self._entered.get(caller, [])):
            stack.remove(held)
            if not stack:
                del self._entered[caller]
