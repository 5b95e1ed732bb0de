"""Reads the responses of servers and of proxies."""

import re
from collections.abc import AsyncIterator
from contextlib import suppress

import aiohttp
import msgspec

from ._endpoints import Endpoint, expects_tls, not_conclave
from ._wire import Json, NeedsTls, Rejected, Unrouted, decode_error, invalid
from .errors import Error, Unavailable

_decoder = msgspec.json.Decoder(Json)
# What Conclave, nginx, Apache and Go's servers say about a plain request on a TLS port.
_TLS_ONLY = re.compile(rb"TLS only|plain HTTP|to an HTTPS server")


def unexpected(url: str) -> Unavailable:
    """The request may have applied, since a proxy can replace a member's response with a page."""
    return Unavailable(not_conclave(url, "HTTP 200 with an unexpected body"), "", True)


def parse(url: str, text: bytes) -> Json:
    try:
        return _decoder.decode(text)
    except (msgspec.DecodeError, UnicodeError):
        raise unexpected(url) from None


async def read_error(endpoint: Endpoint, response: aiohttp.ClientResponse) -> Error:
    text = b""
    # A proxy may close the connection right after its status.
    with suppress(aiohttp.ClientError):
        text = await response.read()
    return error_of(endpoint.url, response.status, text, endpoint.has_served)


def member_error(text: bytes) -> Error | None:
    """The error in the body of a rejection, if that is a member's."""
    with suppress(Unavailable):
        body = parse("", text)
        body = body["error"] if isinstance(body.get("error"), dict) else body
        # Some proxies also respond in JSON, but not with a gRPC code.
        if "message" in body and (body.get("code") or body.get("grpc_code")) in range(1, 17):
            return decode_error(body)
    return None


def error_of(url: str, status: int, text: bytes, has_served: bool = True) -> Error:
    if error := member_error(text):
        return error
    detail = f"HTTP {status} {_excerpt(text)}".rstrip()
    if status == 413:
        return invalid(f"{url}: {detail}", "REQUEST_TOO_LARGE")
    is_transient = status in (408, 429) or status >= 500
    if is_transient and status not in (501, 505):
        return Unavailable(f"{url}: {detail}, probably from a proxy", "", True)
    # A member itself responds with 421 to a host name outside its `host-whitelist`.
    if has_served or status == 421:
        return (Unrouted if status == 404 else Error)(f"{url}: {detail}")
    if status == 400 and url.startswith("http:") and _TLS_ONLY.search(text):
        return NeedsTls(expects_tls(url))
    return (Unrouted if status == 404 else Rejected)(not_conclave(url, detail))


def _excerpt(body: bytes) -> str:
    """The start of a body, unless it is markup or binary."""
    text = " ".join(body[:200].decode(errors="replace").split())
    return text if text.isascii() and text.isprintable() and "<" not in text else ""


async def lines(response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
    """Unlike aiohttp's own line reader, this has no limit on the length of a line."""
    pending = bytearray()
    async for chunk in response.content.iter_any():
        pending += chunk
        if b"\n" in chunk:
            *complete, pending = pending.split(b"\n")
            for line in filter(None, complete):
                yield bytes(line)
    # A member sends spaces on a silent stream.
    if pending.strip():
        yield bytes(pending)
