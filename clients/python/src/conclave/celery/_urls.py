"""Turns Celery's URLs and options into clients."""

import os
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Self
from urllib.parse import quote, unquote

from celery.exceptions import ImproperlyConfigured

from .. import aio
from .._settings import Options

URL = re.compile(r"(conclaves?)://(?:([^:@/]*)(?::([^/]*))?@)?([^/?#@]*)/*")

# Celery creates many connections and a backend per thread, which all share one session.
_clients: dict[str, aio.Client] = {}


@dataclass
class Address:
    """A cluster. Without `hosts`, it is the one in `CONCLAVE_ENDPOINTS`."""

    scheme: str = "conclave"
    hosts: list[str] = field(default_factory=list)
    user: str = ""
    password: str = field(default="", repr=False)

    @classmethod
    def parse(cls, urls: Iterable[str | None]) -> Self:
        """Merges URLs of the form `conclave[s]://[USER:PASSWORD@]HOST[:PORT],...`."""
        address = cls()
        for url in filter(None, urls):
            if not (match := URL.fullmatch(url)):
                # The rest may be a password.
                start = "".join(url.partition("://")[:2]) if "://" in url else ""
                raise ImproperlyConfigured(
                    f"the URL {start}... is not conclave://[USER:PASSWORD@]HOST[:PORT],..."
                )
            scheme, user, password, hosts = match.groups("")
            address.scheme = "conclaves" if scheme == "conclaves" else address.scheme
            address.hosts += filter(None, hosts.split(","))
            if user:
                address.user, address.password = unquote(user), unquote(password)
        return address

    def url(self, with_password: bool = False) -> str:
        login = f"{quote(self.user, '')}:{quote(self.password, '')}@"
        return (
            f"{self.scheme}://{login if with_password and self.user else ''}{','.join(self.hosts)}"
        )

    def client(self, options: Mapping[str, Any]) -> aio.Client:
        """The process's client. Options that are not the client's belong to Celery or kombu."""
        hosts = self.hosts or os.environ.get("CONCLAVE_ENDPOINTS", "").split(",")
        if hosts == [""]:
            raise ImproperlyConfigured("name a host in the conclave:// URL or CONCLAVE_ENDPOINTS")
        if self.scheme == "conclaves":
            hosts = [f"https://{host.rpartition('://')[2]}" for host in hosts]
        known: Any = {name: options[name] for name in Options.__annotations__ if name in options}
        if self.user:
            known["user"] = self.user
        if self.password:
            known["password"] = self.password
        if (key := repr((hosts, known))) not in _clients:
            _clients.setdefault(key, aio.connect(hosts, **known))
        return _clients[key]
