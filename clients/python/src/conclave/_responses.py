"""Reads the responses of servers and of proxies."""

from collections.abc import AsyncIterator
from contextlib import suppress

import aiohttp
import msgspec

from ._wire import Json, Unrouted, decode_error, invalid
from .errors import Error, Unavailable

_decoder = msgspec.json.Decoder(Json)


def parse(text: bytes) -> Json:
    try:
        return _decoder.decode(text)
    except (msgspec.DecodeError, UnicodeError):
        raise Unavailable(f"the response is not a JSON object: {text[:100]!r}", "", True) from None


async def read_error(response: aiohttp.ClientResponse) -> Error:
    text = b""
    # A proxy may close the connection right after its status.
    with suppress(aiohttp.ClientError):
        text = await response.read()
    return error_of(str(response.url), response.status, text)


def error_of(url: str, status: int, text: bytes) -> Error:
    with suppress(Unavailable):
        body = parse(text)
        body = body["error"] if isinstance(body.get("error"), dict) else body
        # Some proxies also respond in JSON, but not with a gRPC code.
        if "message" in body and (body.get("code") or body.get("grpc_code")) in range(1, 17):
            return decode_error(body)
    page = " ".join(text[:200].decode(errors="replace").split())
    message = f"{url}: HTTP {status} {page}"
    if status == 413:
        return invalid(message, "REQUEST_TOO_LARGE")
    if status == 404:
        return Unrouted(f"{message} (the server may be too old for the HTTP API)")
    is_transient = status in (408, 429) or status >= 500
    if is_transient and status not in (501, 505):
        return Unavailable(message, "", True)
    return Error(message)


async def lines(response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
    """Unlike aiohttp's own line reader, this has no limit on the length of a line."""
    pending = bytearray()
    async for chunk in response.content.iter_any():
        pending += chunk
        if b"\n" in chunk:
            *complete, pending = pending.split(b"\n")
            for line in filter(None, complete):
                yield bytes(line)
