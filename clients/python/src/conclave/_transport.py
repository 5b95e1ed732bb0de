"""HTTP calls with failover, retries and login."""

import asyncio
import io
import json
import socket
import time
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, suppress
from typing import Any

import aiohttp

from ._settings import Settings
from ._tasks import Backoff, Interrupted, Scopes, Tasks, log
from ._wire import Json, decode_error
from .errors import Error, Unauthenticated, Unavailable

ATTEMPT_TIMEOUT = 3.0
# Password verification is deliberately slow.
LOGIN_TIMEOUT = 20.0
# How long a waiting call stays on a server that the client has left, in case it responds.
LINGER = 0.5
PROBE_AFTER = 2.0
# Waits and streams are silent, so only TCP can notice that a firewall has dropped one of them.
# macOS calls the idle time TCP_KEEPALIVE.
KEEPALIVE = {"TCP_KEEPIDLE": 10, "TCP_KEEPALIVE": 10, "TCP_KEEPINTVL": 3, "TCP_KEEPCNT": 3}

Body = Json | Callable[[], Json]


class Transport:
    """Sends calls to one server, and moves to the next when it fails."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.current = 0
        self.sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()
        self._waiting = Scopes()
        self._heard = time.monotonic()
        self._token = settings.token or None
        self._logins: dict[int, asyncio.Task[None]] = {}
        self._tasks = Tasks()
        connector = aiohttp.TCPConnector(
            limit=0, ssl=settings.tls or True, socket_factory=self._socket
        )
        self._http = aiohttp.ClientSession(
            connector=connector,
            timeout=aiohttp.ClientTimeout(sock_connect=ATTEMPT_TIMEOUT / 2),
            cookie_jar=aiohttp.DummyCookieJar(),
        )
        self._tasks.spawn(self._probe())

    async def close(self) -> None:
        await self._http.close()

    async def call(
        self,
        path: str,
        body: Body,
        *,
        idempotent: bool = True,
        waits: bool = False,
        patience: float | None = None,
    ) -> Json:
        """Retries for `patience` seconds, but only if a repetition is harmless.

        A call that `waits` in the server has no attempt timeout, but follows a failover.
        """
        deadline = time.monotonic() + (patience or self.settings.timeout)
        backoff, limit, may_have_applied = Backoff(), ATTEMPT_TIMEOUT, False
        while True:
            started = time.monotonic()
            left = max(deadline - started, 0.1)
            # A write that cannot be repeated gains nothing from giving up early.
            allowed = None if waits else min(limit, left) if idempotent else left
            try:
                request = body() if callable(body) else body
                return await self.attempt(self.current, path, request, allowed)
            except Error as error:
                may_have_applied = error.may_have_applied = (
                    may_have_applied or error.may_have_applied
                )
                is_unsafe = may_have_applied and not idempotent
                if not isinstance(error, Unavailable) or is_unsafe or time.monotonic() >= deadline:
                    raise
                log.debug("retrying %s: %s", path, error)
            if time.monotonic() - started >= limit:
                limit = min(limit * 1.5, 30)
            await backoff.pause()

    async def attempt(self, server: int, path: str, body: Json, limit: float | None) -> Json:
        """Sends a request to one server. Without a `limit`, it ends when the client moves on."""
        with self._failures(server):
            await self._log_in(server)
            async with (
                self._waiting.enter() if limit is None else asyncio.timeout(limit),
                self._post(server, path, body) as response,
            ):
                return _parse(await response.read())

    async def stream(
        self, path: str, body: Body, deliver: Callable[[Json], Awaitable[None]]
    ) -> None:
        """Delivers messages until the server refuses; `body` is evaluated for each connection."""
        backoff = Backoff()
        while True:
            server, request = self.current, body() if callable(body) else body
            with suppress(Unavailable), self._failures(server):
                await self._log_in(server)
                async with self._waiting.enter(), self._post(server, path, request) as response:
                    async for line in _lines(response):
                        message = _parse(line)
                        if "error" in message:
                            raise self.stream_error(message["error"])
                        backoff = Backoff()
                        await deliver(message["result"])
            await backoff.pause()

    def move(self, server: int) -> None:
        """Makes this server the current one. Waiting calls and streams follow."""
        self.current = server % len(self.settings.urls)
        self._waiting.interrupt(LINGER)

    @contextmanager
    def _failures(self, server: int) -> Iterator[None]:
        """Turns network failures into `Unavailable`, and fails over."""
        url = self.settings.urls[server]
        try:
            yield
        except Error as error:
            is_busy = error.reason in ("OVERLOADED", "TOO_MANY_REQUESTS")
            if isinstance(error, Unavailable) and not is_busy:
                self._leave(server)
            raise
        except (aiohttp.ClientError, OSError) as error:
            # An interrupted wait is the result of a failover, and must not cause another.
            if not isinstance(error, Interrupted):
                self._leave(server)
            unsent = aiohttp.ClientConnectorError | aiohttp.ConnectionTimeoutError
            message = f"{url}: {str(error) or 'no response'}"
            raise Unavailable(message, "", not isinstance(error, unsent)) from error

    def _leave(self, server: int) -> None:
        if server == self.current:
            self.move(server + 1)

    @asynccontextmanager
    async def _post(
        self, server: int, path: str, body: Json
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Yields a successful response. Logs in again once if the token is rejected."""
        for is_last in (False, True):
            token = self._token
            async with self._send(server, path, body, token) as response:
                if server == self.current:
                    self._heard = time.monotonic()
                if response.status == 200:
                    yield response
                    return
                error = await _refusal(response)
            if not isinstance(error, Unauthenticated) or not self._can_log_in() or is_last:
                raise error
            if self._token == token:
                self._token = None
            await self._log_in(server)

    def _send(
        self, server: int, path: str, body: Json, token: str | None
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        headers = {"Content-Type": "application/json"}
        if token:
            headers["Authorization"] = token
        data = aiohttp.BytesIOPayload(io.BytesIO(json.dumps(body).encode()))
        url = self.settings.urls[server] + path
        return self._http.post(url, data=data, headers=headers, allow_redirects=False)

    def _can_log_in(self) -> bool:
        return bool(self.settings.user) and not self.settings.token

    def stream_error(self, body: Json) -> Error:
        error = decode_error(body)
        if isinstance(error, Unauthenticated) and self._can_log_in():
            self._token = None
            return Unavailable(str(error), error.reason)
        return error

    async def _log_in(self, server: int) -> None:
        """Concurrent calls share a login, which outlives them so that a slow one can succeed."""
        if self._token is not None or not self._can_log_in():
            return
        if server not in self._logins or self._logins[server].done():
            self._logins[server] = self._tasks.spawn(self._authenticate(server))
        login = self._logins[server]
        await asyncio.wait([login], timeout=ATTEMPT_TIMEOUT)
        if self._token is None:
            if not login.done():
                raise Unavailable(f"{self.settings.urls[server]}: no response to the login")
            login.result()

    async def _authenticate(self, server: int) -> None:
        body = {"name": self.settings.user, "password": self.settings.password}
        try:
            with self._failures(server):
                async with (
                    asyncio.timeout(LOGIN_TIMEOUT),
                    self._send(server, "/v3/auth/authenticate", body, None) as response,
                ):
                    if response.status != 200:
                        raise await _refusal(response)
                    self._token = _parse(await response.read())["token"]
        except Error as error:
            if error.reason != "LOGIN_DISABLED":
                error.may_have_applied = False
                raise
            self._token = ""

    async def _probe(self) -> None:
        """Detects a hung or isolated server while calls wait on it, since they are silent."""
        while True:
            await asyncio.sleep(PROBE_AFTER / 2)
            if self._waiting.open and time.monotonic() - self._heard >= PROBE_AFTER:
                with suppress(Error):
                    body = {"name": "probe", "token": 1}
                    await self.attempt(self.current, "/v1/lock/check", body, ATTEMPT_TIMEOUT)

    def _socket(self, address: tuple[Any, ...]) -> socket.socket:
        opened = socket.socket(*address[:3])
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in KEEPALIVE.items():
            with suppress(AttributeError, OSError):
                opened.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
        self.sockets.add(opened)
        return opened


def _parse(text: bytes) -> Json:
    with suppress(ValueError):
        if isinstance(message := json.loads(text), dict):
            return message
    raise Unavailable(f"the response is not a JSON object: {text[:100]!r}", "", True)


async def _refusal(response: aiohttp.ClientResponse) -> Error:
    text = await response.read()
    with suppress(Unavailable):
        body = _parse(text)
        body = body["error"] if isinstance(body.get("error"), dict) else body
        if "message" in body:
            return decode_error(body)
    message = f"{response.url}: HTTP {response.status} {text[:200].decode(errors='replace')}"
    if response.status == 404:
        message += " (the server may be too old for the HTTP API)"
    is_transient = response.status >= 500 or response.status in (408, 429)
    return Unavailable(message, "", True) if is_transient else Error(message)


async def _lines(response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
    """Unlike aiohttp's own line reader, this has no limit on the length of a line."""
    pending = bytearray()
    async for chunk in response.content.iter_any():
        pending += chunk
        if b"\n" in chunk:
            *lines, pending = pending.split(b"\n")
            for line in filter(None, lines):
                yield bytes(line)
