"""Connection settings, from arguments and from the variables that the CLI reads."""

import os
import ssl
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypedDict
from urllib.parse import urlsplit

from ._reloading import Reloading
from ._wire import FileName, Seconds, invalid, seconds

Endpoints = str | Sequence[str] | None


class Options(TypedDict, total=False):
    """The keyword arguments of `connect`. Times are seconds or `timedelta`s."""

    ttl: Seconds
    """How long locks and claims outlive this process if it dies; 30 by default."""
    name: str
    """The session's name in listings; by default `HOST/PID`."""
    metadata: Mapping[str, str]
    """The session's metadata in listings."""
    timeout: Seconds
    """How long a call without a session is retried, or a limited wait is overdue; 15 by default."""
    max_waits: int
    """How many takes of jobs, and how many other calls, wait in the cluster at a time; up to 1,024.

    Further ones queue in the client. By default 128, or a quarter of the process's limit of open
    files if that is less.
    """
    user: str
    password: str
    token: str
    """A JWT, instead of a user."""
    token_file: FileName
    """A file with a JWT. Like the TLS files, it is read again when it changes.

    Without a user or a token, it is by default the one in `CONCLAVE_AUTH_JWT_TOKEN_FILE`.
    """
    cacert: FileName
    cert: FileName
    key: FileName


@dataclass(frozen=True)
class Settings:
    urls: list[str]
    tls: Reloading[ssl.SSLContext] | None
    ttl: float
    name: str
    metadata: dict[str, str]
    timeout: float
    max_waits: int
    max_calls: int
    user: str
    password: str = field(repr=False)
    token: str = field(repr=False)
    token_file: Reloading[str] | None
    direct_calls: bool


def resolve(endpoints: Endpoints, options: Options) -> Settings:
    """Validates the settings without contacting a server."""
    if unknown := options.keys() - Options.__annotations__.keys():
        raise TypeError(f"unknown options: {', '.join(sorted(unknown))}")
    if _variable("NAMESPACE"):
        # Ignoring it would give this client other locks than the CLI next to it.
        raise invalid("CONCLAVE_NAMESPACE is not supported; unset it and use full names")
    ttl = seconds(options.get("ttl", 30.0), "connect: ttl")
    timeout = seconds(options.get("timeout", 15.0), "connect: timeout")
    if not 0.5 <= ttl <= 86_400:
        raise invalid(f"the TTL must be between 0.5 s and 24 h, not {ttl} seconds", "INVALID_TTL")
    if not timeout > 0:
        raise invalid("the timeout must be positive")
    files = _open_files_max()
    max_waits = options.get("max_waits", min(max(files // 4, 1), 128))
    if not 1 <= max_waits <= 1024:
        raise invalid("max_waits must be between 1 and 1,024")
    user, _, password = options.get("user", _variable("USER")).partition(":")
    token = options.get("token", _variable("AUTH_JWT_TOKEN"))
    token_file = options.get(
        "token_file", "" if user or token else _variable("AUTH_JWT_TOKEN_FILE")
    )
    if token_file and options.get("token"):
        raise invalid("token and token_file exclude each other")
    cacert = options.get("cacert", _variable("CACERT"))
    cert, key = options.get("cert", _variable("CERT")), options.get("key", _variable("KEY"))
    urls = [_url(it, "https" if cacert or cert else "http") for it in _split(endpoints)]
    if cacert and (plain := [url for url in urls if url.startswith("http:")]):
        raise invalid(f"cacert is set, but {plain[0]} would get plaintext; write https://")
    is_secure = any(url.startswith("https:") for url in urls)
    return Settings(
        urls=urls,
        tls=Reloading(_tls, cacert, cert, key) if is_secure else None,
        ttl=ttl,
        name=options.get("name", ""),
        metadata=dict(options.get("metadata", {})),
        timeout=timeout,
        max_waits=max_waits,
        max_calls=min(max(files // 8, 2), 64),
        user=user,
        password=options.get("password", password or _variable("PASSWORD")),
        token=token,
        token_file=Reloading(_token, token_file) if token_file else None,
        direct_calls=_variable("DIRECT_CALLS") != "0",
    )


def _open_files_max() -> int:
    if sys.platform == "win32":
        # The limit of `select`.
        return 512
    else:
        import resource

        limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        return sys.maxsize if limit == resource.RLIM_INFINITY else limit


def _variable(name: str) -> str:
    return os.environ.get(f"CONCLAVE_{name}", "")


def _split(endpoints: Endpoints) -> Sequence[str]:
    if endpoints is None:
        endpoints = _variable("ENDPOINTS") or "127.0.0.1:2379"
    if not endpoints:
        raise invalid("at least one endpoint is needed")
    return endpoints.split(",") if isinstance(endpoints, str) else endpoints


def _url(endpoint: str, scheme: str) -> str:
    endpoint = endpoint.strip().removesuffix("/")
    url = endpoint if "://" in endpoint else f"{scheme}://{endpoint}"
    if url.endswith("]") or ":" not in url.partition("://")[2]:
        url += ":2379"
    try:
        parts = urlsplit(url)
        is_valid = parts.scheme in ("http", "https") and parts.hostname and parts.port
        if is_valid and url == f"{parts.scheme}://{parts.netloc}" and "@" not in url:
            return url
    except ValueError:
        pass
    raise invalid(f"the endpoint {endpoint!r} is not HOST[:PORT] or http(s)://HOST[:PORT]")


def _tls(cacert: str, cert: str, key: str) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=cacert or None)
    if cert:
        context.load_cert_chain(cert, key or None)
    return context


def _token(file: str) -> str:
    words = Path(file).read_text("ascii").split()
    if len(words) != 1:
        raise ValueError("the file must contain one token")
    return words[0]
