"""Says why an endpoint fails.

A wrong port or scheme often shows up as a parser's error or a closed connection, and so does an
outage. So such a failure suggests a mistake only until the endpoint has responded as a member.
"""

import errno
import re
import ssl

import aiohttp
from aiohttp.http_exceptions import BadStatusLine

# How aiohttp quotes the start of a TLS alert.
_TLS_ALERT = r"\x15\x03"


class Endpoint:
    """What a client has learned about one of its endpoints."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.has_served = False
        # Whether something other than a member has rejected a request here, and none was served.
        self.is_wrong = False
        self._suspicion = ""

    def explain(self, error: Exception) -> str:
        """The message for an attempt that got no response."""
        message = f"{self.url}: {_describe(error)}"
        if self.has_served:
            return message
        # A call's last attempt has little time, and its timeout must not hide the cause.
        if not (isinstance(error, TimeoutError) and self._suspicion):
            self._suspicion = _likely_mistake(self.url, error) or message
        return self._suspicion

    def may_have_applied(self, error: Exception) -> bool:
        if isinstance(error, aiohttp.ClientConnectorError | aiohttp.ConnectionTimeoutError):
            return False
        return self.has_served or not _is_another_protocol(error)


def not_conclave(url: str, detail: str) -> str:
    return (
        f"{_address(url)} does not serve Conclave's client API ({detail}); it may be a peer port, "
        "a metrics port or another server. The client port is 2379 by default"
    )


def expects_tls(url: str) -> str:
    return f"{_address(url)} seems to expect TLS; use https://"


def _address(url: str) -> str:
    return url.partition("://")[2]


def _likely_mistake(url: str, error: Exception) -> str | None:
    detail = _describe(error)
    if isinstance(error, aiohttp.ClientConnectorError) and _lacks_tls(url, _unwrap(error)):
        return f"{_address(url)} does not seem to use TLS; use http://"
    if "CERTIFICATE" in detail or "_ALERT_" in detail:
        return f"{url}: {detail}; check cacert, cert and key, and that this is not a peer port"
    if getattr(_unwrap(error), "errno", None) == errno.ECONNREFUSED:
        return f"{url} refused the connection; check the port, and that the server is running"
    if isinstance(error, TimeoutError):
        return f"{url}: {detail}; it may be unreachable, overloaded or another kind of server"
    if isinstance(error, aiohttp.ClientResponseError):
        return expects_tls(url) if _TLS_ALERT in error.message else not_conclave(url, detail)
    if isinstance(error, aiohttp.ClientConnectorError):
        return None
    if isinstance(error, aiohttp.ClientConnectionError):
        needs = "a client certificate" if url.startswith("https:") else "https://"
        return not_conclave(url, f"it closed the connection, or perhaps needs {needs}")
    return None


def _lacks_tls(url: str, cause: Exception) -> bool:
    """A plain server responds to a handshake with something else, or hangs up."""
    if isinstance(cause, ssl.SSLError):
        return bool(re.search("WRONG_VERSION_NUMBER|RECORD_LAYER|LENGTH_TOO_LONG", str(cause)))
    return url.startswith("https:") and isinstance(cause, ConnectionResetError)


def _is_another_protocol(error: BaseException | None) -> bool:
    while error and not isinstance(error, BadStatusLine):
        error = error.__cause__
    return error is not None


def _describe(error: Exception) -> str:
    """aiohttp's own messages quote the received bytes, and Python's objects."""
    if isinstance(error, aiohttp.ClientResponseError):
        return "the response is not HTTP/1.1"
    if isinstance(error, aiohttp.ServerDisconnectedError):
        return "the connection was closed"
    return str(_unwrap(error)) or "no response"


def _unwrap(error: Exception) -> Exception:
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        return error.certificate_error
    return error.os_error if isinstance(error, aiohttp.ClientConnectorError) else error
