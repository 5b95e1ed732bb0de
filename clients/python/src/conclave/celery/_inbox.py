"""Hands deliveries from the engine's thread to the one that runs Celery's consumer."""

import io
import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress

from .._clock import now
from .._engine import Engine

Delivery = Callable[[], object]
# A consumer that is busy for hours must not keep every broadcast.
URGENT_MAX = 10_000


class Inbox:
    """Its socket is readable while it has deliveries, so that an event loop can wait for it."""

    def __init__(self) -> None:
        self._tasks: deque[Delivery] = deque()
        self._urgent: deque[Delivery] = deque(maxlen=URGENT_MAX)
        self._reader, writer = socket.socketpair()
        writer.setblocking(False)
        # Under gevent, a socket belongs to the thread that created it.
        self._writer = io.FileIO(writer.detach(), "w")

    def fileno(self) -> int:
        return self._reader.fileno()

    def add(self, deliveries: list[Delivery], *, urgent: bool = False) -> None:
        """Broadcasts and errors are urgent, so that a revocation overtakes its task."""
        (self._urgent if urgent else self._tasks).extend(deliveries)
        self._wake()

    def deliver(self, timeout: float | None = 0) -> bool:
        """Makes one delivery, so that the event loop sends its ack before the next one."""
        end = None if timeout is None else now() + timeout
        while not (waiting := self._urgent or self._tasks):
            self._reader.settimeout(None if end is None else max(end - now(), 0))
            try:
                self._reader.recv(4096)
            except (TimeoutError, BlockingIOError):
                return False
            if self._urgent or self._tasks:
                self._wake()
        waiting.popleft()()
        return True

    def close(self, engine: Engine) -> None:
        self._reader.close()
        if not engine.post(self._writer.close):
            self._writer.close()

    def _wake(self) -> None:
        # The inbox may be closed by now.
        with suppress(OSError, ValueError):
            self._writer.write(b"\0")
