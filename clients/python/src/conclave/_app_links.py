"""The clients of applications, which are created at import and live as long as the process."""

from weakref import WeakSet

from ._blocking import Client
from ._client import Client as AsyncClient
from ._engine import Engine, Link
from ._settings import Endpoints, Options, Settings, resolve
from ._threads import NativeThread

_links: WeakSet["_AppLink"] = WeakSet()


class _AppLink(Link):
    """Reads the environment whenever it connects, and connects again after it was closed."""

    def __init__(self, endpoints: Endpoints, options: Options) -> None:
        self._endpoints, self._options = endpoints, options
        self._is_closed = False
        self._engine: Engine | None = None
        _links.add(self)

    def close(self) -> NativeThread | None:
        engine, self._engine = self._own(), None
        if engine:
            engine.close()
        return engine.thread if engine else None

    def _current_settings(self) -> Settings:
        return resolve(self._endpoints, self._options)


def app_client(endpoints: Endpoints, options: Options) -> Client:
    return Client(AsyncClient(_AppLink(endpoints, options)))


def disconnect_all() -> None:
    """Makes every application read the environment again at its next use."""
    for thread in [link.close() for link in list(_links)]:
        if thread:
            thread.join()
