"""A session: renewal, request IDs, and the events that concern its grants and claims."""

import asyncio
import logging
import math
import os
import secrets
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Self

from ._batches import Batches
from ._claims import Claims
from ._clock import now, sleep
from ._holdings import Holding, Holdings, loss_of
from ._losses import LossCallbacks
from ._pools import Pool
from ._progress import ProgressSaver
from ._requests import Request, Requests, to_engine, unapplied
from ._tasks import STOP_POLL, Interrupted, Scopes, Tasks, Warnings, log, wait_for, warn_soon
from ._transport import FINISH, PUT, RENEW, URGENT, Transport
from ._wire import SESSION_ENDS, Json, TooOld, encode, millis, present, revision_of
from .errors import Error, Loss, PermissionDenied, SessionLost, Unauthenticated, Unavailable

if TYPE_CHECKING:
    from ._pins import Pin

# The part of the TTL for which a renewal is trusted; the rest allows for clock drift.
TRUSTED = 0.85
NAME_BYTES_MAX = 256
RENEWAL_TIMEOUT_MAX = 15.0
# The pause after a rejected login, each of which costs a server a password check.
LOGIN_PAUSE = 0.5

Send = Callable[[], Awaitable[Json]]


class Session:
    """Lives on the engine's loop.

    Other threads use only `id`, `loss`, `error`, `explain`, `remaining`, `on_lost`, `requests`
    and `id_fields`, and `execute` in `Direct.run`.
    """

    def __init__(self, transport: Transport, cleanups: Tasks, opened: Json, sent: float) -> None:
        self.id = int(opened["session_id"])
        self.ended = asyncio.Event()
        self.on_lost = LossCallbacks()
        self.was_closed_here = False
        self.requests = Requests()
        self.holdings = Holdings(self.requests)
        self.claims = Claims()
        self.warnings = Warnings()
        self.pins: dict[str, Pin] = {}
        self.puts = self._batches(PUT, "jobs")
        self.results = self._batches(FINISH, "results")
        self.releases = self._batches(FINISH, "releases")
        # Whether a key or counter may end with the session.
        self.has_ephemerals = False
        self._transport, self._cleanups = transport, cleanups
        self._ttl = int(opened["ttl_ms"]) / 1000
        self._confirmed = sent
        self._loss: Loss | None = None
        # How a member has rejected the login, unless a renewal was confirmed since.
        self._rejection = ""
        self._closing: asyncio.Task[None] | None = None
        self._calls = Scopes()
        self._tasks = Tasks()
        # With a request ID, an attempt that arrives late cannot overwrite a newer value.
        self.progress = ProgressSaver(
            lambda body: self.execute(FINISH, body), self.claims, self._tasks
        )
        self._tasks.spawn(self._keep_alive()).add_done_callback(self._on_renewals_ended)
        self._tasks.spawn(self._follow_events())

    @classmethod
    async def open(cls, transport: Transport, cleanups: Tasks, ttl: float) -> Self:
        settings = transport.settings
        name = settings.name or _default_name()
        body = {"ttl_ms": millis(ttl), "name": name, "metadata": settings.metadata}
        body["secret"] = encode(secrets.token_bytes(16))
        sent = now()
        opened = await transport.call("/v1/session/open", body)
        if now() - sent > ttl / 3:
            # A retry does not renew the session, so much of its TTL may be gone.
            renewal = {"session_id": opened["session_id"]}

            def stamped() -> Json:
                nonlocal sent
                sent = now()
                return renewal

            try:
                await transport.call(RENEW, stamped)
            except SessionLost as error:
                raise Unavailable("the session expired while it was being opened") from error
        return cls(transport, cleanups, opened, sent)

    @property
    def loss(self) -> Loss | None:
        """Reads the clock, so it is correct right after a pause. A loss is final."""
        if self._loss is None and now() >= self._confirmed + self._ttl * TRUSTED:
            self._loss = Loss("session_expired")
        return self._loss

    @property
    def remaining(self) -> float:
        return 0.0 if self.loss else max(self._confirmed + self._ttl * TRUSTED - now(), 0.0)

    def end(self, loss: Loss) -> None:
        """Stops renewing, and fails its calls, grants and claims. The first reason wins."""
        self._loss = self.loss or loss
        if not self.ended.is_set() and not self.was_closed_here:
            warn_soon("session %x was lost: %s", self.id, self._describe_loss())
        self.ended.set()
        for holding in self.holdings:
            holding.lose(self._loss)
        self.claims.end_all()
        if not self.was_closed_here:
            self.on_lost.notify(self._loss)
        self._calls.interrupt()
        self._tasks.cancel()

    def abandon(self, rejection: Error) -> None:
        """Frees what the cluster refuses to take back, which renewals would hold forever.

        The session is left to expire, so that its other holders have time to stop.
        """
        self.end(Loss("abandoned", str(rejection)))
        log.error(
            "abandoning session %x, since it cannot give something up: %s", self.id, rejection
        )

    async def close(self) -> None:
        """A concurrent call also waits until the cluster has closed the session."""
        if self.loss is None:
            self.was_closed_here = True
            self._closing = self._cleanups.spawn(self._send_close())
        self.end(Loss("session_closed"))
        if self._closing and not self._closing.done():
            await asyncio.shield(self._closing)

    async def close_lost(self) -> None:
        """Closes a session that was given up here, but that the cluster may still have.

        That starts no lock-delay, so the session is left to expire while a grant is in use.
        """
        # Handlers of jobs get the time to stop that an expiry would leave them.
        await sleep(max(self._confirmed + self._ttl - now(), 0.0))
        expiry = now() + self._ttl
        while self.holdings and now() < expiry:
            await sleep(STOP_POLL)
        if not self.holdings and self.loss == Loss("session_expired"):
            await self._send_close()

    def hold(self, token: int, revision: int) -> Holding:
        """Tracks a grant. Events about it may have arrived before its response."""
        holding = Holding(token, revision)
        self.holdings.add(holding)
        if loss := self.loss:
            holding.lose(loss)
        return holding

    async def execute(self, path: str, body: Json, request: Request | None = None) -> Json:
        """Executes a request exactly once, retrying until the session ends."""
        request = request or Request()

        def identified() -> Json:
            # A call that still queues in the client needs no ID.
            return body | self.id_fields(self._number(request))

        try:
            if (direct := self._transport.direct).is_on_caller:
                if not self.loss:
                    self.requests.begin(request)
                    if (response := direct.attempt(path, identified, request)) is not None:
                        return response
                await to_engine(request.may_have_applied)
            return await self.retry(path, identified, request=request)
        except asyncio.CancelledError:
            if request.may_have_applied:
                raise
            raise unapplied() from None
        finally:
            self.requests.unfinished.pop(request, None)

    async def wait(
        self,
        path: str,
        body: Json,
        wait: float | None,
        undo: Callable[[int], Awaitable[object]] | None = None,
        *,
        via: Callable[[Send], Awaitable[Json]] = lambda send: send(),
    ) -> Json:
        """Like `execute`, for a request that waits in the cluster. Adds its ID as `request`.

        If it is abandoned, `undo` (by default `withdraw`) runs in the background. `via` may send
        the request several times.
        """
        wait_ms, started, request = millis(wait), now(), Request()
        was_sent = is_abandoned = False

        def attempt() -> Json:
            # Zero means "do not wait", but the last attempt of a wait still has to.
            left = wait_ms and max(wait_ms - int((now() - started) * 1000), 1)
            return body | self.id_fields(self._number(request)) | present(wait_ms=left)

        async def send() -> Json:
            nonlocal was_sent
            try:
                return await self.retry(path, attempt, waits=wait_ms != 0)
            except asyncio.CancelledError:
                was_sent = True
                raise
            except Error as error:
                error.may_have_applied = was_sent = was_sent or error.may_have_applied
                raise

        try:
            return await via(send) | {"request": request.number}
        except asyncio.CancelledError:
            is_abandoned = True
            raise
        except Error as error:
            is_abandoned = error.may_have_applied and _leaves_wait(error)
            raise
        finally:
            if is_abandoned and request.number:
                self._cleanups.spawn(self._undo(request, undo or self.withdraw))
            else:
                self.requests.unfinished.pop(request, None)

    async def withdraw(self, request: int) -> None:
        await self.retry("/v1/session/withdraw", lambda: self.id_fields(request))

    async def retry(
        self,
        path: str,
        body: Callable[[], Json],
        waits: bool = False,
        request: Request | None = None,
    ) -> Json:
        """Sends an idempotent request until the cluster responds or the session ends."""
        request = request or Request()
        if self.loss:
            raise self.error(request.may_have_applied)
        try:
            async with self._calls.enter():
                return await self._persist(path, body, waits, request)
        except Interrupted:
            raise self.error(may_have_applied=True) from None
        except SessionLost as error:
            self.end(Loss(SESSION_ENDS[error.reason]))
            raise

    def id_fields(self, request: int) -> Json:
        """The fields that identify a request and acknowledge the finished ones."""
        return {"session_id": self.id, "number": self.requests.identify(request)}

    def error(self, may_have_applied: bool) -> SessionLost:
        assert self.loss is not None
        reason = "SESSION_" + self.loss.reason.removeprefix("session_").upper()
        message = f"the session was lost: {self._describe_loss()}"
        return SessionLost(message, reason, may_have_applied)

    def explain(self, loss: Loss) -> str:
        """Describes a loss. An expiry names the rejected login that has probably caused it."""
        is_rejected = self._rejection and loss.reason == "session_expired"
        return f"{loss} ({self._rejection})" if is_rejected else str(loss)

    def _batches(self, path: str, field: str) -> Batches:
        return Batches(lambda items, request: self.execute(path, {field: items}, request))

    def _describe_loss(self) -> str:
        is_expired = self.loss is not None and self.loss.reason == "session_expired"
        cause = self._rejection or self._transport.cause
        return f"{self.loss} ({cause})" if is_expired else str(self.loss)

    def _number(self, request: Request) -> int:
        if not request.number:
            if not self.requests.unfinished:
                self.holdings.forget_early()
            self.requests.begin(request)
        return request.number

    async def _persist(
        self, path: str, body: Callable[[], Json], waits: bool, request: Request
    ) -> Json:
        """A job's report also outlasts rejected logins, and a release outlasts a late token file.

        If they work again before the session is lost, nothing else would end the claim or grant.
        """
        level = logging.WARNING
        while True:
            try:
                return await self._transport.call(
                    path, body, waits=waits, retry_timeout=math.inf, request=request
                )
            except Error as error:
                is_late = path in URGENT and self._transport.is_late_token(error)
                is_report = path == FINISH and isinstance(error, Unauthenticated)
                if not (is_late or is_report):
                    raise
                log.log(level, "retrying %s: %s", path, str(error))
                level = logging.DEBUG
            await sleep(LOGIN_PAUSE)

    async def _send_close(self) -> None:
        with suppress(SessionLost):
            await self._transport.call("/v1/session/close", {"session_id": self.id})

    async def _undo(self, request: Request, undo: Callable[[int], Awaitable[object]]) -> None:
        try:
            await undo(request.number)
        except SessionLost:
            pass
        except Error as error:
            self.abandon(error)
        finally:
            del self.requests.unfinished[request]

    async def _keep_alive(self) -> None:
        # With a short TTL, renew earlier so that an election fits before the deadline.
        interval = min(max(self._ttl * 0.55 - 1.25, self._ttl / 6), self._ttl / 3)
        while not self.loss:
            due = self._confirmed + interval - now()
            if due > 0:
                # The loop's timers stop during suspend.
                await sleep(min(due, 1))
            else:
                await self._renew()
        self.end(self.loss)

    def _on_renewals_ended(self, _: object) -> None:
        """Holders must learn of it whatever the cause."""
        if not self.ended.is_set():
            self.end(Loss("abandoned", "its renewals have stopped"))

    async def _renew(self) -> None:
        """Asks one server after another, without giving up on those that are late."""
        transport, renewed = self._transport, asyncio.Event()
        first, moves = transport.current, transport.moves

        async def send_renewal(attempt: int) -> None:
            server = (first + attempt) % len(transport.settings.urls)
            # Behind one address, only a new connection can lead to another member.
            await self._renew_at(server, transport.unused if attempt else transport.renewals)
            if attempt and not renewed.is_set() and moves == transport.moves:
                # The first attempt was overtaken, so its member is probably hung.
                transport.move(server)
            renewed.set()

        attempts, late = 0, min(max(self._ttl / 24, 0.02), 0.5)
        while not self.loss and not renewed.is_set():
            self._tasks.spawn(send_renewal(attempts))
            attempts += 1
            await wait_for(renewed, min(late, self.remaining))
            # A member that rejects the login is not slow, and few of the others may accept it.
            if not self._rejection:
                late = min(late * 1.5, self._ttl / 6, 1)

    async def _renew_at(self, server: int, pool: Pool) -> None:
        sent, body, limit = now(), {"session_id": self.id}, min(self._ttl / 2, RENEWAL_TIMEOUT_MAX)
        try:
            response = await self._transport.attempt(server, RENEW, body, limit, pool=pool)
        except SessionLost as error:
            self.end(Loss(SESSION_ENDS[error.reason]))
            raise
        except Unauthenticated as error:
            self._rejection = f"{self._transport.settings.urls[server]} rejected a renewal: {error}"
            # Behind one address, the next renewal would otherwise reach the same member.
            pool.reset()
            raise
        if "attached" in response and not self.loss:
            # The stream may be silent, and a lost grant must not be trusted for another TTL.
            self._apply(response, revision_of(response))
        if not self.loss:
            self._confirmed, self._rejection = max(self._confirmed, sent), ""

    async def _follow_events(self) -> None:
        while True:
            try:
                body = {"session_id": self.id}
                await self._transport.stream("/v1/session/watch", body, self._on_event)
            except Error as error:
                log.debug("the events of session %x are unavailable: %s", self.id, error)
            await sleep(1)

    async def _on_event(self, event: Json) -> None:
        if ended := event.get("ended"):
            self.end(loss_of(ended))
        else:
            self._apply(event, int(event["revision"]))

    def _apply(self, news: Json, revision: int) -> None:
        self.holdings.apply(news, revision)
        self.claims.apply(news)


def _default_name() -> str:
    process = f"/{os.getpid()}"
    host = socket.gethostname().encode(errors="replace")[: NAME_BYTES_MAX - len(process)]
    return host.decode(errors="ignore") + process


def _leaves_wait(error: Error) -> bool:
    """Whether a retry was refused before it reached the wait that an earlier attempt began."""
    if isinstance(error, PermissionDenied | Unauthenticated | TooOld):
        return True
    # An error without a reason comes from a proxy.
    return error.reason in ("", "REQUEST_TOO_LARGE")
