"""A blocking HTTP/1.1 connection for small calls. `http.client` would double their CPU time."""

import asyncio
import re
import socket
import ssl
import weakref
from collections import defaultdict
from contextlib import suppress
from typing import NamedTuple

from yarl import URL

from ._clock import now
from ._pools import CONNECT_TIMEOUT

# The grammar of RFC 9112.
_INTERIM = re.compile(rb"\A(?:HTTP/1\.\d 1\d\d.*?\r\n\r\n)+", re.DOTALL)
_STATUS = re.compile(rb"HTTP/1\.(\d) ([2-9]\d\d)\b")
_FOLD = re.compile(rb"\r\n[ \t]")
_FRAMING = re.compile(rb"\r\n(connection|content-length|transfer-encoding):([^\r]*)")
_LENGTH = re.compile(rb"(?i)\r\ncontent-length:[ \t]*(\d+)")
_CHUNK_SIZE = re.compile(rb"([0-9a-fA-F]+)[ \t]*(?:;.*)?")

SMALL = 1 << 14

# Without `Accept-Encoding`, a proxy may choose any.
_HEADERS = (
    "User-Agent: conclave-python\r\nAccept-Encoding: identity\r\nContent-Type: application/json\r\n"
)


class Credentials(NamedTuple):
    tls: ssl.SSLContext | None
    token: str | None


class Response(NamedTuple):
    status: int
    body: bytes
    is_last: bool


class Answered:
    """Stands in for a `Connection` whose response is complete, so that it can serve other calls."""

    def __init__(self, url: str, response: Response) -> None:
        self.url, self._response = url, response

    async def response(self) -> Response:
        return self._response

    def close(self) -> None:
        pass


class Connection:
    """For one thread at a time. Fails with `OSError`, or `ValueError` if it cannot use HTTP."""

    def __init__(
        self, url: str, credentials: Credentials, sockets: weakref.WeakSet[socket.socket]
    ) -> None:
        parts, (tls, token) = URL(url), credentials
        assert parts.raw_host and parts.port
        self.url, self._is_reusable = url, True
        self._received = bytearray()
        # As aiohttp writes it, so that a proxy routes all calls alike: without a default port.
        headers = f"Host: {parts.host_port_subcomponent}\r\n{_HEADERS}"
        headers += f"Authorization: {token}\r\n" if token else ""
        self._headers = headers.encode("ascii")
        self._socket = socket.create_connection((parts.raw_host, parts.port), CONNECT_TIMEOUT)
        try:
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if tls and parts.scheme == "https":
                host = parts.raw_host.rstrip(".")
                self._socket = tls.wrap_socket(self._socket, server_hostname=host)
        except BaseException:
            self.close()
            raise
        sockets.add(self._socket)

    def check(self) -> None:
        """Fails unless the last response was read to its end, and the peer has been quiet since."""
        if self._is_reusable:
            try:
                self._socket.setblocking(False)
                self._socket.recv(1)
            except (BlockingIOError, ssl.SSLWantReadError):
                return
        self._is_reusable = False
        raise ConnectionError("the connection cannot be used again")

    def post(self, path: str, body: bytes, timeout: float) -> Response:
        # However this ends early, the next call must not get this one's response.
        self._is_reusable, end = False, now() + timeout
        head = b"POST %b HTTP/1.1\r\n%bContent-Length: %d\r\n\r\n"
        self._received.clear()
        self._socket.settimeout(timeout)
        self._socket.sendall(head % (path.encode(), self._headers, len(body)) + body)
        while (left := end - now()) > 0:
            self._socket.settimeout(left)
            if response := self._receive():
                self._is_reusable = not response.is_last
                return response
        raise TimeoutError("no response")

    async def response(self) -> Response:
        """The response to the last `post`, however that has ended. Does not block the loop."""
        loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
        response = _parse(bytes(self._received))
        self._socket.setblocking(False)
        loop.add_reader(descriptor := self._socket.fileno(), is_readable.set)
        try:
            while response is None:
                try:
                    response = self._receive()
                except (BlockingIOError, ssl.SSLWantReadError):
                    is_readable.clear()
                    await is_readable.wait()
            return response
        finally:
            loop.remove_reader(descriptor)

    def close(self) -> None:
        if isinstance(self._socket, ssl.SSLSocket):
            # Sends TLS's closure alert, and does not wait for the peer's.
            with suppress(OSError, ValueError):
                self._socket.setblocking(False)
                self._socket.unwrap()
        self._socket.close()

    def _receive(self) -> Response | None:
        """Reads once, and returns the response if that completes it."""
        self._received += (data := self._socket.recv(max(SMALL, len(self._received))))
        if data and len(self._received) > SMALL and _is_unfinished(self._received):
            return None
        response = _parse(bytes(self._received), is_closed=not data)
        if not (response or data):
            raise ConnectionError("the connection was closed")
        return response


def _is_unfinished(received: bytearray) -> bool:
    """A quick test, since parsing a large response after each read would take quadratic time."""
    if received.endswith(b"\r\n\r\n"):
        return False
    length = _LENGTH.search(received, 0, SMALL)
    return not length or len(received) < length.end() + int(length[1])


def _parse(received: bytes, is_closed: bool = False) -> Response | None:
    """Returns None while the final response is incomplete."""
    head, separator, rest = _INTERIM.sub(b"", received).partition(b"\r\n\r\n")
    if not separator:
        return None
    if not (start := _STATUS.match(head)):
        raise ValueError(f"unexpected response {head[:40]!r}")
    status, fields = int(start[2]), _framing(head)
    codings, lengths = fields[b"transfer-encoding"], fields[b"content-length"]
    if status in (204, 304):
        body = _of_length(rest, [b"0"])
    elif codings:
        body = _join_chunks(rest, codings)
    elif lengths:
        body = _of_length(rest, lengths)
    else:
        return Response(status, rest, True) if is_closed else None
    # After two kinds of framing, the start of the next response is in doubt.
    is_last = start[1] == b"0" or b"close" in fields[b"connection"] or bool(codings and lengths)
    return None if body is None else Response(status, body, is_last)


def _framing(head: bytes) -> dict[bytes, list[bytes]]:
    """The fields that delimit a response. Each is a list, which may span several lines."""
    fields: dict[bytes, list[bytes]] = defaultdict(list)
    for name, value in _FRAMING.findall(_FOLD.sub(b" ", head.lower())):
        fields[name] += filter(None, map(bytes.strip, value.split(b",")))
    return fields


def _of_length(data: bytes, lengths: list[bytes]) -> bytes | None:
    if len(set(lengths)) > 1 or not lengths[0].isdigit() or len(data) > int(lengths[0]):
        raise ValueError("the length of the response is wrong")
    return data if len(data) == int(lengths[0]) else None


def _join_chunks(data: bytes, codings: list[bytes]) -> bytes | None:
    """Returns None unless the data is a complete body. Ignores extensions and trailers."""
    if codings != [b"chunked"]:
        raise ValueError(f"unexpected transfer codings {codings}")
    chunks: list[bytes] = []
    place = 0
    while (line_end := data.find(b"\r\n", place)) >= 0:
        if not (match := _CHUNK_SIZE.fullmatch(data, place, line_end)):
            raise ValueError(f"unexpected start of a chunk {data[place:line_end][:40]!r}")
        if not (size := int(match[1], 16)):
            return b"".join(chunks) if data.endswith(b"\r\n\r\n", line_end) else None
        end = line_end + 2 + size
        if not b"\r\n".startswith(data[end : end + 2]):
            raise ValueError("the length of a chunk is wrong")
        chunks.append(data[line_end + 2 : end])
        place = end + 2
    return None
