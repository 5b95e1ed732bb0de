"""A blocking HTTP connection for small calls. `http.client` would double their CPU time."""

import re
import socket
import ssl
import weakref
from typing import NamedTuple
from urllib.parse import urlsplit

from ._clock import now
from ._pools import CONNECT_TIMEOUT

_STATUS = re.compile(rb"http/1\.1 ([2-5]\d\d)\b")
_LENGTH = re.compile(rb"\r\ncontent-length:[ \t]*(\d+)")
_CHUNKED = re.compile(rb"\r\ntransfer-encoding:[ \t]*chunked")
_CLOSE = re.compile(rb"\r\nconnection:[^\r]*close")
_CHUNK = re.compile(rb"([0-9a-fA-F]+)\r\n")


class Credentials(NamedTuple):
    tls: ssl.SSLContext | None
    token: str | None


class Response(NamedTuple):
    status: int
    body: bytes
    is_last: bool


class Connection:
    """For one thread at a time. Fails with `OSError`, or `ValueError` if it cannot use HTTP."""

    def __init__(
        self, url: str, credentials: Credentials, sockets: weakref.WeakSet[socket.socket]
    ) -> None:
        parts, (tls, token) = urlsplit(url), credentials
        assert parts.hostname and parts.port
        self.url, self._is_reusable = url, True
        headers = f"Host: {parts.netloc}\r\nContent-Type: application/json\r\n"
        headers += f"Authorization: {token}\r\n" if token else ""
        self._headers = headers.encode("ascii")
        self._socket = socket.create_connection((parts.hostname, parts.port), CONNECT_TIMEOUT)
        try:
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if tls and parts.scheme == "https":
                host = parts.hostname.rstrip(".")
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
        self._socket.settimeout(timeout)
        self._socket.sendall(head % (path.encode(), self._headers, len(body)) + body)
        received = self._receive(end)
        while (response := _parse(received)) is None:
            received += self._receive(end)
        self._is_reusable = not response.is_last
        return response

    def close(self) -> None:
        self._socket.close()

    def _receive(self, end: float) -> bytes:
        if (left := end - now()) <= 0:
            raise TimeoutError("no response")
        self._socket.settimeout(left)
        if not (data := self._socket.recv(1 << 14)):
            raise ConnectionError("the connection was closed")
        return data


def _parse(received: bytes) -> Response | None:
    """Returns None while the response is incomplete."""
    head, separator, rest = received.partition(b"\r\n\r\n")
    if not separator:
        return None
    if not (status := _STATUS.match(head := head.lower())):
        raise ValueError(f"unexpected response {head[:40]!r}")
    if _CHUNKED.search(head):
        body = _join_chunks(rest)
    elif (length := _LENGTH.search(head)) and len(rest) <= int(length[1]):
        body = rest if len(rest) == int(length[1]) else None
    else:
        raise ValueError("the length of the response is missing or wrong")
    return None if body is None else Response(int(status[1]), body, bool(_CLOSE.search(head)))


def _join_chunks(data: bytes) -> bytes | None:
    """Returns None unless the data is a complete body, without extensions and trailers."""
    body, start = b"", 0
    while size := _CHUNK.match(data, start):
        end = size.end() + int(size[1], 16)
        if end == size.end():
            return body if data[end:] == b"\r\n" else None
        body, start = body + data[size.end() : end], end + 2
    return None
