"""HTTP connections."""

import socket
import weakref
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import aiohttp
from aiohttp.abc import ResolveResult

from ._tasks import Tasks
from ._threads import native

CONNECT_TIMEOUT = 1.5
# Waits and streams are silent, so only TCP can notice that a firewall has dropped one of them.
# macOS calls the idle time TCP_KEEPALIVE.
KEEPALIVE = {"TCP_KEEPIDLE": 10, "TCP_KEEPALIVE": 10, "TCP_KEEPINTVL": 3, "TCP_KEEPCNT": 3}


class _Rotating(aiohttp.ThreadedResolver):
    """Starts each lookup of a name at its next address, since the first one may hang."""

    def __init__(self) -> None:
        super().__init__()
        self._lookups: Counter[tuple[str, int]] = Counter()

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        addresses = await super().resolve(host, port, family)
        first = self._lookups[host, port] % max(len(addresses), 1)
        self._lookups[host, port] += 1
        return addresses[first:] + addresses[:first]


class Pool:
    """Connections, which are added to `sockets`. Without `reuse`, each request gets a new one."""

    def __init__(self, sockets: weakref.WeakSet[socket.socket], *, reuse: bool = True) -> None:
        self._sockets, self._reuse = sockets, reuse
        self._current: aiohttp.ClientSession | None = None
        self._requests: dict[aiohttp.ClientSession, int] = {}
        self._resolver = _Rotating()
        self._tasks = Tasks()

    @asynccontextmanager
    async def post(self, url: str, **options: Any) -> AsyncIterator[aiohttp.ClientResponse]:
        http = self._current = self._current or self._open()
        self._requests[http] += 1
        try:
            async with http.post(url, allow_redirects=False, **options) as response:
                yield response
        finally:
            self._requests[http] -= 1
            self._close_if_unused(http)

    def reset(self) -> None:
        """Reuses none of the present connections. Their requests continue."""
        http, self._current = self._current, None
        if http:
            self._close_if_unused(http)

    async def close(self) -> None:
        for http in list(self._requests):
            await http.close()

    def _open(self) -> aiohttp.ClientSession:
        http = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(
                limit=0,
                force_close=not self._reuse,
                resolver=self._resolver,
                socket_factory=self._socket,
            ),
            timeout=aiohttp.ClientTimeout(sock_connect=CONNECT_TIMEOUT),
            cookie_jar=aiohttp.DummyCookieJar(),
        )
        self._requests[http] = 0
        return http

    def _close_if_unused(self, http: aiohttp.ClientSession) -> None:
        async def close() -> None:
            await http.close()
            del self._requests[http]

        if http is not self._current and not self._requests[http]:
            self._tasks.spawn(close())

    def _socket(self, address: tuple[Any, ...]) -> socket.socket:
        opened: socket.socket = native(socket, "socket")(*address[:3])
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in KEEPALIVE.items():
            with suppress(AttributeError, OSError):
                opened.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
        self._sockets.add(opened)
        return opened
