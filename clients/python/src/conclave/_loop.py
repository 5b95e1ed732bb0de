"""The engine's event loop."""

import asyncio
import functools
import select
import selectors
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar, TypeVarTuple

from ._clock import now
from ._threads import NativeThread, native

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class Loop(asyncio.SelectorEventLoop):
    """Unaffected by patched clocks, by gevent, and by the end of the main thread."""

    time = staticmethod(now)

    def __init__(self) -> None:
        # An epoll or kqueue object would be shared with forked children.
        selector: Any = getattr(selectors, "PollSelector", selectors.SelectSelector)()
        if "gevent.monkey" in sys.modules and hasattr(selector, "_selector"):
            selector._selector = native(select, "poll")()
        super().__init__(selector)

    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:
        resolve = functools.partial(native(socket, "getaddrinfo"), host, port, **options)
        return await self.run_in_executor(None, resolve)

    def run_in_executor(
        self, executor: Any, func: Callable[[*Ts], T], *args: *Ts
    ) -> asyncio.Future[T]:
        """Starts a thread for each call, which is rare: host names are cached."""
        future = self.create_future()

        def run() -> None:
            try:
                report = functools.partial(future.set_result, func(*args))
            except Exception as error:
                report = functools.partial(future.set_exception, error)
            # The loop may be closed by now.
            with suppress(RuntimeError):
                self.call_soon_threadsafe(lambda: future.done() or report())

        NativeThread("conclave-resolver", run).start()
        return future
