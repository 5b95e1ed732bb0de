"""What locks and elections share: contending, holding and giving up."""

import asyncio
import secrets
import threading
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, ClassVar, Generic, Self, TypeVar
from weakref import ref

from ._blocks import Block, Blocks, begin, enclosing, paired
from ._cancellation import Cancellation
from ._decorators import within_async
from ._engine import Engine, Link, Remote, Resource, remote
from ._holdings import RELEASED
from ._losses import OnLost
from ._lost_blocks import check_writable
from ._session import Session
from ._settings import Settings
from ._tasks import wait_for
from ._wire import Json, Seconds, millis, revision_of, seconds
from .errors import DeadlineExceeded, Error, LockLost, Loss, PermissionDenied, SessionLost

# A thread or task, and its own owner. An ID would not do, since an heir of the context may get it.
_runner_owner: ContextVar[tuple[ref[object], str]] = ContextVar("conclave.owner")


class Held(Resource):
    """A granted lock or leadership. Pass `token` to the resource that it protects.

    As a context manager it is released at the end of the block. It raises `LockLost` at the
    beginning if it is no longer held. See `Contention` for a loss during the block.
    """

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
        # Who holds it, as far as the deadlock report is concerned.
        self._party: str = contender["owner"]
        self._blocks: GrantBlocks[Held] = GrantBlocks()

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

    def on_lost(self, callback: OnLost) -> None:
        """Calls `callback(loss)` once if it is lost, on the event loop that runs this call.

        If it is lost already, this call does so itself. A coroutine function runs as a task.
        Exceptions are logged. A release and the program's exit are no loss, but closing the
        client or its session is.
        """
        self._holding.on_lost.add_async(callback, self._real_loss)

    @remote
    async def wait_lost(self, timeout: Seconds | None = None) -> Loss | None:
        """Waits until `lost` is set, and returns it; None after `timeout` seconds."""
        await wait_for(self._holding.ended, seconds(timeout, "wait_lost: timeout"))
        return self.lost

    @remote
    async def release(self) -> None:
        """Gives it up, even if the caller is interrupted. Raises `LockLost` if it was lost."""
        await asyncio.shield(self._start_release())

    async def __aenter__(self) -> Self:
        self._enter(block := begin(self), id(asyncio.current_task()))
        self._cancel_at_loss(block)
        return self

    @paired
    async def __aexit__(
        self, kind: type[BaseException] | None, *_: object, _block: Any = None
    ) -> None:
        await self._blocks.leave(_block, kind)

    @property
    def _real_loss(self) -> Loss | None:
        loss = self.lost
        return None if loss == RELEASED else loss

    def _enter(self, block: Block["Held"], runner: int) -> None:
        try:
            block.value = self
            self.check()
            self._blocks.add(block, runner)
        except BaseException:
            self._blocks.drop(block)
            raise

    def _cancel_at_loss(self, block: Block[Any]) -> None:
        if task := asyncio.current_task():
            block.cancellation = Cancellation(task)
            self._holding.on_lost.add_async(block.cancellation.request, None)

    def _check_writable(self, client: Settings) -> None:
        # A forked child has not lost its parent's grant.
        loss = None if self._is_inherited else self._real_loss
        if loss and client is self._engine.settings:
            advice = "so its block cannot write; to record that, use `with conclave.despite_loss()`"
            raise self._error(loss, f", {advice}")

    def _release_blocking(self) -> None:
        self._engine.block(self.release())

    def _abandon(self) -> None:
        self._start_release()

    def _start_release(self) -> asyncio.Task[None]:
        if self._releasing is None:
            self._releasing = self._engine.cleanups.spawn(self._release(self._real_loss))
            self._session.holdings.remove(self._holding)
            self._holding.lose(self.lost or RELEASED)
        return self._releasing

    async def _release(self, loss: Loss | None) -> None:
        # A lost grant is released too: its successor waits for that, as may the rest of a set.
        try:
            if (await self._send_release(self._release_body())).get("lost"):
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
            # The client may be closed while an ordinary release continues in the background.
            if not self._session.was_closed_here:
                self._holding.on_lost.notify(loss)
            raise self._error(loss)

    async def _send_release(self, body: Json) -> Json:
        return await self._session.execute(f"/v1/{self._SERVICE}/{self._RELEASE}", body)

    def _release_body(self) -> Json:
        return self._identity

    def _error(self, loss: Loss, rest: str = "") -> LockLost:
        metadata = {"loss": loss.reason, "detail": loss.detail}
        message = f"{self.name!r} is no longer held: {self._session.explain(loss)}{rest}"
        return LockLost(message, "NOT_HOLDER", False, metadata)


H = TypeVar("H", bound=Held)
AsyncFunction = TypeVar("AsyncFunction", bound=Callable[..., Coroutine[Any, Any, object]])


class GrantBlocks(Blocks[H]):
    """Blocks that release their grant at the end."""

    async def leave(self, block: Block[H], kind: type[BaseException] | None) -> None:
        """Turns the cancellation that a loss has caused into `LockLost`."""
        blocks = self.ending(block)
        lost = [it.value for it in blocks if it.cancellation and it.cancellation.end()]
        with self._leaving(blocks, kind) as grants:
            for held in grants:
                await held.release()
        if kind is asyncio.CancelledError and lost and lost[0]:
            lost[0].check()

    def leave_blocking(self, block: Block[H], kind: type[BaseException] | None) -> None:
        with self._leaving(self.ending(block), kind) as grants:
            for held in grants:
                held._release_blocking()

    @contextmanager
    def _leaving(
        self, blocks: list[Block[H]], kind: type[BaseException] | None
    ) -> Iterator[list[H]]:
        """Yields the grants to release. Any that remain are released in the background."""
        try:
            yield [it.value for it in blocks if it.value and not it.value._is_inherited]
        except DeadlineExceeded:
            held = blocks[0].value
            if kind is None and held and held.lost != RELEASED:
                held.check()
        except Error:
            # An exception from the block matters more than a loss.
            if kind is None:
                raise
        finally:
            for it in blocks:
                self.drop(it)

    def drop(self, block: Block[H]) -> None:
        held = self.remove(block)
        if held and not held._is_inherited and held._releasing is None:
            held._engine.post(held._abandon)


class Contention(Remote, Generic[H]):
    """A request for a lock or leadership. Reusable, and safe to share between threads and tasks.

    As a context manager it releases at the end of the block. A loss cancels the block, which then
    raises `LockLost`. So do this client's writes inside it, except within `despite_loss`.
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
        wait: Seconds | None,
    ) -> None:
        super().__init__(link)
        millis(wait, f"{kind._SERVICE}: wait")
        self._kind, self._method, self._name, self._body = kind, method, name, body
        self._owner, self._wait = owner, seconds(wait)
        self._blocks: GrantBlocks[H] = GrantBlocks()

    async def acquire(self) -> H:
        """Waits for the grant, in FIFO order. An interrupted call leaves nothing behind."""
        return await self._acquire_for(id(asyncio.current_task()))

    def _acquire_for(self, runner: int) -> Coroutine[Any, Any, H]:
        """Runs in the calling thread or task, whose ID is `runner`."""
        # Distinct owners make the threads and tasks of one session exclude each other.
        default = _own_owner() if self._body.get("reentrant") else secrets.token_hex(8)
        return self._acquire(self._owner or default, enclosing(runner))

    @remote
    async def _acquire(self, owner: str, outer: list[Held]) -> H:
        """`outer` has the grants that the caller cannot release while it waits."""
        check_writable(self._engine.settings)
        session, service = await self._engine.session(), self._kind._SERVICE
        contender = {"name": self._name, "owner": owner}

        async def cancel(request: int) -> None:
            body = contender | {"session_id": session.id, "request": request}
            # Denied only if the session has nothing to cancel.
            with suppress(PermissionDenied):
                await session.retry(f"/v1/{service}/cancel", lambda: body)

        path, body = f"/v1/{service}/{self._method}", self._body | {"owner": owner}
        party = owner
        for grant in outer:
            if grant._session is session and service == "lock":
                party = grant._party
        if party != owner:
            body["party"] = party
        names = [it["name"] for it in self._body.get("locks", [self._body])]
        with self._engine.obstacles.waiting_for(names):
            response = await self._engine.waits.run(
                lambda wait: session.wait(path, body, wait, cancel),
                self._wait,
                # A reentrant acquire overtakes the waiters.
                line="" if body.get("reentrant") else repr(self._body),
                subject=f"the {service} {self._name!r}",
            )
        held = self._kind(self._engine, session, contender, response)
        held._party = party
        return held

    async def __aenter__(self) -> H:
        block = begin(self)
        held = block.value = await self.acquire()
        self._blocks.add(block, id(asyncio.current_task()))
        held._cancel_at_loss(block)
        return held

    @paired
    async def __aexit__(
        self, kind: type[BaseException] | None, *_: object, _block: Any = None
    ) -> None:
        await self._blocks.leave(_block, kind)

    def __call__(self, function: AsyncFunction) -> AsyncFunction:
        """Decorates a coroutine function, so that each call runs in an `async with` block.

        Calls therefore wait for each other, and a recursive one waits for itself.
        """
        return within_async(self, function)


def _own_owner() -> str:
    """An owner that only the calling task or thread has."""
    runner: object = threading.current_thread()
    with suppress(RuntimeError):
        runner = asyncio.current_task() or runner
    known = _runner_owner.get(None)
    if known is None or known[0]() is not runner:
        known = ref(runner), secrets.token_hex(8)
        _runner_owner.set(known)
    return known[1]
