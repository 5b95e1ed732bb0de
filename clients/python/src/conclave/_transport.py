"""HTTP calls with failover, retries and login."""

import asyncio
import errno
import io
import json
import math
import socket
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    asynccontextmanager,
    closing,
    contextmanager,
    suppress,
)
from typing import TYPE_CHECKING, TypeVar

import aiohttp

from ._clock import now, sleep
from ._connection import Answered, Connection, Credentials
from ._endpoints import Endpoint
from ._lost_blocks import check_writable
from ._pools import Pool
from ._requests import Request, is_unapplied, to_engine
from ._responses import error_of, lines, parse, read_error, unexpected
from ._settings import Settings
from ._tasks import Backoff, Interrupted, Scopes, Tasks, acquire, log
from ._wire import Json, NeedsTls, Rejected, Unrouted, decode_error
from .errors import DeadlineExceeded, Error, Unauthenticated, Unavailable

if TYPE_CHECKING:
    from ._direct import Direct

ATTEMPT_TIMEOUT = 3.0
# Password verification is deliberately slow.
LOGIN_TIMEOUT = 20.0
# How long a waiting call stays on a server that the client has left, in case it responds.
LINGER = 0.5
PROBE_AFTER = 2.0
PROBE = {"name": "probe", "token": 1}
# Proxies commonly end a silent request after a minute.
SILENCE_MAX = 50.0
# When to look for a silent member behind a load balancer, and when to assume that it is hung.
MEMBER_MISSED, MEMBER_HUNG = 5.0, 15.0
LARGE_BODY = 16 * 1024
# Every response of a member, and every line of its streams, has one of these objects.
ENVELOPE = ("header", "result", "error")
RENEW = "/v1/session/renew"
PUT, FINISH = "/v1/queue/put", "/v1/queue/finish"
# These never queue behind ordinary calls. Reports have their own slots, so they delay no release.
URGENT = {
    FINISH,
    RENEW,
    "/v1/election/cancel",
    "/v1/election/resign",
    "/v1/lock/cancel",
    "/v1/lock/release",
    "/v1/session/close",
    "/v1/session/withdraw",
    "/v1/slots/leave",
}

T = TypeVar("T")
Body = Json | Callable[[], Json]


class Transport:
    """Sends calls to one server, and moves to the next when it fails.

    One address may lead to any member, so moving also replaces the connections. `moves` counts
    how often that happened.
    """

    def __init__(self, settings: Settings, direct: "Direct") -> None:
        self.settings, self.direct = settings, direct
        self.current = self.moves = 0
        # When the latest write began that must not be repeated.
        self.last_unrepeatable = -math.inf
        self.sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()
        self.renewals, self.unused = Pool(self.sockets), Pool(self.sockets, reuse=False)
        self._pool = Pool(self.sockets)
        self._endpoints = [Endpoint(url) for url in settings.urls]
        self._ordinary = asyncio.Semaphore(settings.max_calls)
        self._releases = asyncio.Semaphore(settings.max_calls // 2)
        self._reports = asyncio.Semaphore(settings.max_calls // 2)
        self._waiting = Scopes()
        self._last_response = now()
        self._failure = ""
        self._out_of_files_until = 0.0
        self._members: dict[str, float] = {}
        self._is_balanced = False
        self._token = settings.token or None
        self._logins: dict[int, dict[asyncio.Task[None], float]] = {}
        self._login_waiters: dict[asyncio.Future[asyncio.Task[None]], int] = {}
        self._tasks = Tasks()
        self._tasks.spawn(self._probe())

    @property
    def cause(self) -> str:
        """Why a call has no response: the last failure, unless a server has responded since."""
        return self._failure or f"{self.settings.urls[self.current]}: no response"

    @property
    def is_failing(self) -> bool:
        """Whether an attempt has failed since the last success. Waiting calls are probed."""
        return bool(self._failure)

    @property
    def is_ready(self) -> bool:
        """Whether the current endpoint is known to be a member's, and no login is due."""
        is_logged_in = self._token is not None or not self._can_log_in()
        return is_logged_in and self._endpoints[self.current].has_served

    async def close(self) -> None:
        for pool in (self._pool, self.renewals, self.unused):
            await pool.close()

    def credentials(self) -> Credentials:
        """Those for the next request. Their files may be read again."""
        tls, file = self.settings.tls, self.settings.token_file
        return Credentials(tls.get() if tls else None, file.get() if file else self._token)

    async def within(self, deadline: float, work: Awaitable[T]) -> T:
        """Cancels `work` at a time of `now`, and then raises `DeadlineExceeded`."""
        scope = asyncio.timeout_at(deadline)
        try:
            async with scope:
                return await work
        except TimeoutError as timeout:
            if not scope.expired():
                raise
            may_have_applied = not is_unapplied(timeout.__context__)
        message = f"the deadline passed: {self.cause}"
        raise DeadlineExceeded(message, "DEADLINE_EXCEEDED", may_have_applied)

    def is_late_token(self, error: Error) -> bool:
        """Whether a rejection may only mean that a token file that has worked is replaced late."""
        has_worked = any(it.has_served for it in self._endpoints)
        return isinstance(error, Unauthenticated) and bool(self.settings.token_file) and has_worked

    async def call(
        self,
        path: str,
        body: Body,
        *,
        idempotent: bool = True,
        waits: bool = False,
        retry_timeout: float | None = None,
        request: Request | None = None,
    ) -> Json:
        """Retries for `retry_timeout` seconds, but only if a repetition is harmless.

        A call that `waits` in the server follows a failover, and `Waits` limits their number.
        Other calls queue here, and `body` is not evaluated before their turn. This keeps
        `request.may_have_applied` up to date.
        """
        request = request or Request()
        retry_timeout = retry_timeout or self.settings.timeout
        deadline = now() + retry_timeout
        if not idempotent:
            self.last_unrepeatable = now()
        try:
            if self.direct.is_on_caller:
                if (response := self.direct.attempt(path, body, request, idempotent)) is not None:
                    return response
                await to_engine(request.may_have_applied)
            # A request that is sent already has nothing to queue for.
            if waits or request.pending:
                return await self._retry(path, body, request, deadline, idempotent, waits)
            slots = await self._acquire_slot(path, retry_timeout)
            try:
                return await self._retry(path, body, request, deadline, idempotent, waits)
            finally:
                slots.release()
        finally:
            if request.pending:
                request.pending.close()

    async def call_in_steps(self, path: str, body: Json) -> list[Json]:
        """A write that responds until a message has `done`. Never repeated if it may have begun."""
        backoff, deadline = Backoff(), now() + self.settings.timeout
        slots = await self._acquire_slot(path, self.settings.timeout)
        try:
            while True:
                try:
                    return await self._attempt_in_steps(self.current, path, body)
                except Unavailable as error:
                    if error.may_have_applied or now() >= deadline:
                        raise
                await backoff.pause()
        finally:
            slots.release()

    async def attempt(
        self,
        server: int,
        path: str,
        body: Json,
        limit: float | None,
        *,
        pool: Pool | None = None,
        waits: bool = False,
        announce: bool = False,
    ) -> Json:
        """Sends a request to one server. If it `waits`, it also ends when the client moves on."""
        is_squeezed = path in URGENT and now() < self._out_of_files_until
        if is_squeezed or path == "/v1/session/open":
            # A session thus has a connection from the start, whatever uses up the files later.
            pool = self.renewals
        with self._failures(server):
            await self._log_in(server)
            async with (
                self._waiting.enter(limit) if waits else asyncio.timeout(limit),
                self._post(server, path, body, pool or self._pool, announce) as response,
            ):
                return self._note_member(self._parse(server, await response.read()))

    async def stream(
        self, path: str, body: Body | list[Json], deliver: Callable[[Json], Awaitable[None]]
    ) -> None:
        """Delivers messages until the server refuses; `body` is evaluated for each connection.

        A list has several messages for the server. A token file may be late by the client's
        timeout. After that the rejection is raised, since the user may have been deleted.
        """
        backoff, warn_at, give_up_at = Backoff(), now() + self.settings.timeout, math.inf
        while True:
            server, request = self.current, body() if callable(body) else body
            try:
                async with self._open_stream(server, path, request) as response:
                    give_up_at = math.inf
                    async for line in lines(response):
                        message, backoff = self._parse_line(server, line), Backoff()
                        await deliver(message)
            except Unavailable:
                pass
            except Error as error:
                give_up_at = min(give_up_at, now() + self.settings.timeout)
                if not self.is_late_token(error) or now() >= give_up_at:
                    raise
            if now() >= warn_at and not any(it.has_served for it in self._endpoints):
                log.warning("failed to open a stream; retrying: %s", self.cause)
                warn_at = math.inf
            await backoff.pause()

    def move(self, server: int) -> None:
        """Makes this server the current one. Waiting calls and streams follow."""
        self.current = server % len(self.settings.urls)
        self.moves += 1
        self._pool.reset()
        self._waiting.interrupt(LINGER)

    def stream_error(self, body: Json) -> Error:
        error = decode_error(body)
        if isinstance(error, Unauthenticated) and self._replace_token(self._token):
            return Unavailable(str(error), error.reason)
        return error

    def _parse(self, server: int, text: bytes) -> Json:
        endpoint = self._endpoints[server]
        message = parse(endpoint.url, text)
        if not (endpoint.has_served or any(isinstance(message.get(it), dict) for it in ENVELOPE)):
            raise unexpected(endpoint.url)
        endpoint.has_served, endpoint.is_wrong = True, False
        return message

    def _parse_line(self, server: int, line: bytes) -> Json:
        message = self._parse(server, line)
        if "error" in message:
            raise self.stream_error(message["error"])
        return self._note_member(message["result"])

    @asynccontextmanager
    async def _open_stream(
        self, server: int, path: str, request: Json | list[Json]
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        with self._failures(server):
            await self._log_in(server)
            async with (
                self._waiting.enter(),
                asyncio.timeout(self._silence_limit(0)) as opening,
                self._post(server, path, request, self._pool) as response,
            ):
                opening.reschedule(None)
                yield response

    async def _attempt_in_steps(self, server: int, path: str, body: Json) -> list[Json]:
        steps: list[Json] = []
        patience = max(self.settings.timeout, ATTEMPT_TIMEOUT)
        try:
            with self._failures(server):
                await self._log_in(server)
                async with (
                    asyncio.timeout(patience) as silence,
                    self._post(server, path, body, self._pool) as response,
                ):
                    async for line in lines(response):
                        steps.append(self._parse_line(server, line))
                        if steps[-1]["done"]:
                            return steps
                        silence.reschedule(now() + patience)
                raise ConnectionError("the response ended early")
        except Error as error:
            error.may_have_applied |= bool(steps)
            raise

    async def _acquire_slot(self, path: str, timeout: float) -> asyncio.Semaphore:
        if not await acquire(slots := self._slots(path), timeout):
            raise Unavailable(f"too many calls are in progress: {self.cause}")
        return slots

    def _slots(self, path: str) -> asyncio.Semaphore:
        if path == FINISH:
            return self._reports
        return self._releases if path in URGENT else self._ordinary

    async def _retry(
        self,
        path: str,
        body: Body,
        request: Request,
        deadline: float,
        idempotent: bool,
        waits: bool,
    ) -> Json:
        backoff, limit, failures = Backoff(), ATTEMPT_TIMEOUT, 0
        while True:
            if not (idempotent or request.may_have_applied):
                # Without a session, nothing else would end its retries after a loss.
                check_writable(self.settings)
            started = now()
            left = max(deadline - started, 0.1)
            # A write that cannot be repeated gains nothing from giving up early.
            allowed = min(limit, left) if idempotent else left
            pending, request.pending = request.pending, None
            was_in_doubt = request.may_have_applied and not pending
            request.may_have_applied = True
            try:
                if pending and (response := await self._take_over(pending, allowed)) is not None:
                    return response
                if waits and failures and len(self.settings.urls) == 1:
                    # Leaves a connection to a live member in the pool, which the wait then uses.
                    await self._find_live_connection()
                return await self.attempt(
                    self.current,
                    path,
                    body() if callable(body) else body,
                    self._silence_limit(failures) if waits else allowed,
                    waits=waits,
                    # A proxy that rejects a body and closes at once can lose its own response.
                    # Not every attempt asks first, since some proxies ignore the question.
                    announce=failures % 2 == 1,
                )
            except Error as error:
                error.may_have_applied |= was_in_doubt
                request.may_have_applied = error.may_have_applied
                is_unsafe = error.may_have_applied and not idempotent
                # A release that failed for good would cost the session.
                persists = isinstance(error, Unrouted) and path in URGENT and deadline == math.inf
                is_temporary = persists or isinstance(error, Unavailable)
                if not is_temporary or is_unsafe or now() >= deadline:
                    raise
                log.debug("retrying %s: %s", path, error)
                if isinstance(error.__cause__, Interrupted):
                    # The client ended this wait itself, and a take gets no jobs until it is back.
                    backoff = Backoff()
            if now() - started >= limit:
                limit = min(limit * 1.5, 30)
            failures += 1
            await backoff.pause()

    async def _take_over(self, connection: Connection | Answered, limit: float) -> Json | None:
        """Ends a direct attempt. None if its token was rejected, which `_post` can remedy."""
        server = self.settings.urls.index(connection.url)
        with closing(connection), suppress(Unauthenticated), self._failures(server):
            try:
                async with asyncio.timeout(limit):
                    status, body, _ = await connection.response()
            except ValueError as error:
                raise ConnectionError("the response is not HTTP/1.1") from error
            if status != 200:
                raise error_of(connection.url, status, body)
            return self._parse(server, body)
        return None

    async def _find_live_connection(self) -> None:
        try:
            await self.attempt(self.current, "/v1/lock/check", PROBE, ATTEMPT_TIMEOUT)
        except Unavailable:
            raise
        except Error:
            pass

    def _silence_limit(self, failures: int) -> float:
        """When to repeat a wait, since probes may not reach the member that has it."""
        if len(self.settings.urls) > 1:
            # A relay may have dropped the connection, and still respond to TCP's keepalives.
            return SILENCE_MAX
        # The address may be a balancer's even if only one member has responded so far.
        return min(MEMBER_MISSED * (failures + 1), SILENCE_MAX)

    def _note_member(self, message: Json) -> Json:
        if len(self.settings.urls) == 1 and (member := message.get("header", {}).get("member_id")):
            self._members[member] = now()
            self._is_balanced |= len(self._members) > 1
        return message

    @contextmanager
    def _failures(self, server: int) -> Iterator[None]:
        """Turns network failures into `Unavailable`, and fails over.

        `Rejected` counts as such a failure, unless all endpoints are wrong. But one that has served
        is not wrong: it is a proxy. Any other may be one too, and may have forwarded the request.
        """
        endpoint, moves = self._endpoints[server], self.moves
        try:
            yield
        except Unavailable as error:
            self._failure = str(error)
            if error.reason not in ("OVERLOADED", "TOO_MANY_REQUESTS"):
                self._leave(server, moves)
            raise
        except Rejected as error:
            if endpoint.has_served:
                raise
            endpoint.is_wrong = True
            if len(self._endpoints) > 1:
                self._leave(server, moves)
            if all(it.is_wrong for it in self._endpoints):
                raise
            self._failure = str(error)
            raise Unavailable(str(error), "", not isinstance(error, NeedsTls)) from None
        except Error:
            raise
        except (aiohttp.ClientError, OSError) as error:
            message = endpoint.explain(error)
            if getattr(error, "errno", None) in (errno.EMFILE, errno.ENFILE):
                self._failure, self._out_of_files_until = message, now() + ATTEMPT_TIMEOUT
            elif not isinstance(error, Interrupted):
                # The client itself interrupts waits, which must not cause a failover.
                self._failure = message
                # This forgets the addresses of host names, so that renewals find a moved member.
                self.unused.reset()
                self._leave(server, moves)
            # A traceback would show the bytes that aiohttp failed to parse.
            cause = None if isinstance(error, aiohttp.ClientResponseError) else error
            raise Unavailable(message, "", endpoint.may_have_applied(error)) from cause

    def _leave(self, server: int, moves: int) -> None:
        if (server, moves) == (self.current, self.moves):
            self.move(server + 1)

    @asynccontextmanager
    async def _post(
        self, server: int, path: str, body: Json | list[Json], pool: Pool, announce: bool = False
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Yields a successful response. Tries a new token once if the token is rejected.

        A member that rejects the newest token is left, since the others may trust its issuer.
        """
        moves = self.moves
        for is_last in (False, True):
            token = self.credentials().token
            async with self._send(server, path, body, token, pool, announce) as response:
                if server == self.current:
                    self._last_response = now()
                if response.status == 200:
                    self._failure = ""
                    yield response
                    return
                error = await read_error(self._endpoints[server], response)
            if not isinstance(error, Unauthenticated):
                raise error
            if is_last or not self._replace_token(token):
                if token:
                    self._leave(server, moves)
                raise error
            await self._log_in(server)

    def _send(
        self,
        server: int,
        path: str,
        body: Json | list[Json],
        token: str | None,
        pool: Pool,
        announce: bool,
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        headers = {"Content-Type": "application/json"}
        if token:
            headers["Authorization"] = token
        if path == RENEW:
            headers["Conclave-Renewal-Events"] = "1"
        data = "\n".join(map(json.dumps, body if isinstance(body, list) else [body])).encode()
        return pool.post(
            self.settings.urls[server] + path,
            data=aiohttp.BytesIOPayload(io.BytesIO(data)),
            headers=headers,
            ssl=self.settings.tls.get() if self.settings.tls else True,
            expect100=announce and len(data) > LARGE_BODY,
        )

    def _can_log_in(self) -> bool:
        return bool(self.settings.user) and not (self.settings.token or self.settings.token_file)

    def _replace_token(self, rejected: str | None) -> bool:
        """Returns whether the next request can have another token."""
        if self.settings.token_file:
            return self.settings.token_file.get(max_age=0) != rejected
        if self._can_log_in() and self._token == rejected:
            self._token = None
        return self._can_log_in()

    async def _log_in(self, server: int) -> None:
        """Concurrent calls share a login, which outlives them so that a slow one can succeed."""
        if self._token is not None or not self._can_log_in():
            return
        logins = self._logins.setdefault(server, {})
        # A late one may have reached a hung member, and the same address can lead to another.
        late = min(max(self.settings.ttl / 6, 0.5), 2)
        if all(now() - began > late for began in logins.values()):
            pool = self.unused if logins else self._pool
            login = self._tasks.spawn(self._authenticate(server, pool))
            logins[login] = now()
            login.add_done_callback(lambda it: self._login_ended(server, it))
        waiter: asyncio.Future[asyncio.Task[None]] = asyncio.Future()
        self._login_waiters[waiter] = server
        try:
            await asyncio.wait([waiter], timeout=ATTEMPT_TIMEOUT)
        finally:
            del self._login_waiters[waiter]
        if self._token is None:
            if not waiter.done():
                raise Unavailable(f"{self.settings.urls[server]}: no response to the login")
            await waiter.result()

    def _login_ended(self, server: int, login: asyncio.Task[None]) -> None:
        """A token or a wrong password is the same for all members; other failures concern one."""
        del self._logins[server][login]
        error = None if login.cancelled() else login.exception()
        is_rejected = isinstance(error, Error) and error.reason == "LOGIN_FAILED"
        concerns_all = is_rejected or self._token is not None
        for waiter, its_server in self._login_waiters.items():
            if (concerns_all or its_server == server) and not waiter.done():
                waiter.set_result(login)

    async def _authenticate(self, server: int, pool: Pool) -> None:
        path = "/v3/auth/authenticate"
        body = {"name": self.settings.user, "password": self.settings.password}
        try:
            with self._failures(server):
                async with (
                    asyncio.timeout(LOGIN_TIMEOUT),
                    self._send(server, path, body, None, pool, False) as response,
                ):
                    if response.status != 200:
                        raise await read_error(self._endpoints[server], response)
                    self._token = self._parse(server, await response.read())["token"]
        except Error as error:
            if error.reason != "LOGIN_DISABLED":
                error.may_have_applied = False
                raise
            self._token = ""

    async def _probe(self) -> None:
        """Detects a hung or isolated server while calls wait on it, since they are silent."""
        while True:
            await sleep(PROBE_AFTER / 2)
            if not self._waiting.open:
                self._members.clear()
                continue
            is_missing = self._is_balanced and self._misses_a_member()
            if is_missing or now() - self._last_response >= PROBE_AFTER:
                body, pool = PROBE, self.unused if is_missing else None
                with suppress(Error):
                    path = "/v1/lock/check"
                    await self.attempt(self.current, path, body, ATTEMPT_TIMEOUT, pool=pool)

    def _misses_a_member(self) -> bool:
        """A load balancer avoids a hung member, but may keep its connections. Leaves those."""
        live = {it: seen for it, seen in self._members.items() if now() - seen < MEMBER_HUNG}
        if len(live) < len(self._members):
            self._members = live
            self.move(self.current)
        return any(now() - seen >= MEMBER_MISSED for seen in live.values())
