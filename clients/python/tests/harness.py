"""Ways to inspect and disturb a real cluster."""

import json
import os
import select
import socket
import socketserver
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from conclave.testing import Cluster

WAIT = 40.0


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT
    while not condition():
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.02)


def post(endpoint: str, path: str, **body: object) -> Any:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{endpoint}{path}", json.dumps(body).encode(), WAIT) as response:
        return json.load(response)


def contenders(cluster: Cluster, name: str, member: int = 0) -> int:
    locks = post(cluster.endpoints[member], "/v1/lock/list", name=name)["locks"]
    return sum(bool(lock.get("holder")) + int(lock["waiters_total"]) for lock in locks)


def leader(cluster: Cluster) -> int:
    statuses = [post(it, "/v3/maintenance/status") for it in cluster.endpoints]
    return [it["header"]["member_id"] for it in statuses].index(statuses[0]["leader"])


def cli(cluster: Cluster, *arguments: str) -> str:
    command, environment = [cluster.binary, *arguments], cluster.environment
    return subprocess.check_output(command, env=environment, text=True, timeout=WAIT)


@contextmanager
def python(cluster: Cluster, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    command, environment = [sys.executable, *arguments], os.environ | cluster.environment
    pipe = subprocess.PIPE
    with subprocess.Popen(
        command, env=environment, stdin=pipe, stdout=pipe, stderr=pipe, text=True
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def line(process: subprocess.Popen[str]) -> str:
    assert process.stdout and process.stderr
    return str(process.stdout.readline().strip() or process.stderr.read())


class Proxy(socketserver.ThreadingTCPServer):
    """Forwards to a server, but loses or holds the next response to a path.

    With `cut`, a held response is lost. Requests to the paths in `refuse` are not forwarded,
    and get `refusal` as their response.
    """

    daemon_threads = True

    def __init__(self, target: str) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.endpoint = f"127.0.0.1:{self.server_address[1]}"
        self.lose: set[bytes] = set()
        self.hold: set[bytes] = set()
        self.refuse: set[bytes] = set()
        self.refusal = b""
        self.cut = False
        self.holding, self.resume = threading.Event(), threading.Event()
        self._port = int(target.split(":")[1])
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()

    def finish_request(self, request: Any, client_address: Any) -> None:
        path = b""
        with suppress(OSError), socket.create_connection(("127.0.0.1", self._port)) as server:
            while ready := select.select([request, server], [], [], WAIT)[0]:
                if not (data := ready[0].recv(1 << 16)):
                    return
                if ready[0] is request:
                    path = data.split()[1] if data.startswith(b"POST ") else path
                    if data.startswith(b"POST ") and path in self.refuse:
                        request.sendall(self.refusal)
                        # Closing with unread data would reset the connection.
                        while self.refusal and request.recv(1 << 16):
                            pass
                        return
                    server.sendall(data)
                    continue
                if path in self.lose:
                    self.lose.remove(path)
                    return
                if path in self.hold:
                    self.hold.remove(path)
                    self.holding.set()
                    self.resume.wait(WAIT)
                    if self.cut:
                        return
                request.sendall(data)

    def server_close(self) -> None:
        self.resume.set()
        self.shutdown()
        super().server_close()
