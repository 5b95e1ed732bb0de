"""The clients of applications, which are created at import and live as long as the process."""

from weakref import WeakSet

from ._blocking import Client
from ._client import Client as AsyncClient
from ._engine import Link
from ._settings import Endpoints, Options, resolve

_without_endpoints: WeakSet[Link] = WeakSet()


def app_client(endpoints: Endpoints, options: Options) -> Client:
    """Reads the environment whenever it connects, and connects again after it was closed."""
    link = Link(lambda: resolve(endpoints, options))
    if endpoints is None:
        _without_endpoints.add(link)
    return Client(AsyncClient(link))


def reread_environment() -> None:
    """Closes the clients whose endpoints come from the environment, which ends their workers."""
    for thread in [link.close() for link in list(_without_endpoints)]:
        if thread:
            thread.join()
