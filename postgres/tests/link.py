"""A TCP proxy that can hold back requests or lose responses, as a congested network does."""

import select
import socket
import socketserver
import threading
from contextlib import suppress
from typing import Any

from servers import PORTS, WAIT


class Link(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, url: str) -> None:
        port = next(PORTS)
        super().__init__(("127.0.0.1", port), socketserver.BaseRequestHandler)
        self.url, self._target = f"http://127.0.0.1:{port}", int(url.split(":")[-1])
        self._trigger: bytes | None = None
        self._last_request: bytes | None = None
        self.holding, self._released = threading.Event(), threading.Event()
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def hold_at(self, trigger: bytes) -> None:
        """Stops all connections just before a request with these bytes."""
        self._trigger = trigger

    def cut_after(self, trigger: bytes) -> None:
        """Stops all connections just after a request with these bytes, and loses its response."""
        self._last_request = trigger

    def release(self) -> None:
        self._released.set()

    def finish_request(self, request: Any, client_address: Any) -> None:
        drops = False
        with suppress(OSError), socket.create_connection(("127.0.0.1", self._target)) as server:
            while ready := select.select([request, server], [], [], WAIT)[0]:
                if not (data := ready[0].recv(1 << 16)):
                    return
                if drops and ready[0] is server:
                    self.holding.set()
                    self._released.wait(WAIT)
                    return
                if self._last_request and self._last_request in data:
                    self._last_request, drops = None, True
                if self._trigger and self._trigger in data:
                    self.holding.set()
                if self.holding.is_set():
                    self._released.wait(WAIT)
                (server if ready[0] is request else request).sendall(data)

    def server_close(self) -> None:
        self.shutdown()
        super().server_close()
