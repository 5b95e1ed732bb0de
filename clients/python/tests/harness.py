"""Ways to inspect and disturb a real cluster."""

import itertools
import json
import os
import secrets
import select
import signal
import socket
import socketserver
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from conclave import Job, Queue, Slot, Slots, connect
from conclave.testing import Cluster

WAIT = 40.0


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT
    while not condition():
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.02)


def halt(pid: int, fault: signal.Signals) -> None:
    """Stops or kills a server and, on Linux, waits for its threads, which go on for a moment."""

    def is_running(thread: Path) -> bool:
        with suppress(OSError):
            return (thread / "stat").read_text().rpartition(") ")[2][0] not in "TZX"
        return False

    threads = list(Path(f"/proc/{pid}/task").glob("*"))
    os.kill(pid, fault)
    until(lambda: not any(map(is_running, threads)))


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


def run(cluster: Cluster, program: str, *arguments: str) -> str:
    """The output of a program, which must succeed."""
    with python(cluster, "-c", program, *arguments) as process:
        output, errors = process.communicate(timeout=WAIT)
    assert process.returncode == 0 and "Traceback" not in errors, errors
    return output.strip()


def line(process: subprocess.Popen[str]) -> str:
    assert process.stdout and process.stderr
    return str(process.stdout.readline().strip() or process.stderr.read())


class Proxy(socketserver.ThreadingTCPServer):
    """Forwards to a server, but loses or holds the next response to a path.

    With `cut`, a held response is lost, and one to a path in `truncate` lacks its end. Requests to
    the paths in `reject` are not forwarded, and get `rejection` as their response. So do requests
    whose first packet contains one of `reject_text`, and with `reset` the rest of a rejected
    request is not read.
    """

    daemon_threads = True
    request_queue_size = 256

    def __init__(self, target: str) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.endpoint = f"127.0.0.1:{self.server_address[1]}"
        self.lose: set[bytes] = set()
        self.hold: set[bytes] = set()
        self.truncate: set[bytes] = set()
        self.reject: set[bytes] = set()
        self.rejection = b""
        self.rejection_delay = 0.0
        self.rejected = 0
        self.reject_text: set[bytes] = set()
        self.cut = self.reset = False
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
                    if path in self.reject or any(it in data for it in self.reject_text):
                        self.rejected += 1
                        time.sleep(self.rejection_delay)
                        request.sendall(self.rejection)
                        # Closing with unread data would reset the connection.
                        while self.rejection and not self.reset and request.recv(1 << 16):
                            pass
                        return
                    server.sendall(data)
                    continue
                if path in self.lose:
                    self.lose.remove(path)
                    return
                if path in self.truncate:
                    self.truncate.remove(path)
                    request.sendall(data[:-5])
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


class Balancer(socketserver.ThreadingTCPServer):
    """One address for several members, in turn. Like a Kubernetes Service, it closes nothing.

    `ports` has the members for new connections. The connections in `hung` forward nothing.
    """

    daemon_threads = True
    request_queue_size = 256

    def __init__(self, targets: list[str]) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.endpoint = f"127.0.0.1:{self.server_address[1]}"
        self.ports = [int(it.split(":")[1]) for it in targets]
        self.connections: dict[socket.socket, int] = {}
        self.hung: set[socket.socket] = set()
        self._accepted = itertools.count()
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()

    def finish_request(self, request: Any, client_address: Any) -> None:
        port = self.connections[request] = self.ports[next(self._accepted) % len(self.ports)]
        with suppress(OSError), socket.create_connection(("127.0.0.1", port)) as server:
            while ready := select.select([request, server], [], [], 2 * WAIT)[0]:
                if not (data := ready[0].recv(1 << 16)):
                    break
                if request not in self.hung:
                    (server if ready[0] is request else request).sendall(data)
        del self.connections[request]

    def server_close(self) -> None:
        self.shutdown()
        super().server_close()


def response(status: int, body: object = "") -> bytes:
    text = body if isinstance(body, str) else json.dumps(body)
    head = f"HTTP/1.1 {status} Refused\r\nContent-Length: {len(text)}\r\nConnection: close"
    return f"{head}\r\n\r\n{text}".encode()


def rejection(status: int, code: int, reason: str, message: str = "refused") -> bytes:
    return response(status, {"code": code, "reason": reason, "message": message})


@contextmanager
def working(
    queue: Queue, handler: Callable[[Job], object], concurrency: int = 1
) -> Iterator[threading.Event]:
    stop = threading.Event()
    with ThreadPoolExecutor() as threads:
        worker = threads.submit(queue.work, handler, concurrency=concurrency, stop=stop)
        try:
            yield stop
        finally:
            stop.set()
            worker.result(WAIT)


@contextmanager
def serving(
    slots: Slots, work: Callable[[Slot], object], value: str = ""
) -> Iterator[threading.Event]:
    stop, threads = threading.Event(), ThreadPoolExecutor()
    member = threads.submit(slots.serve, work, value, stop=stop)
    threads.shutdown(wait=False)
    try:
        yield stop
    finally:
        stop.set()
    member.result(WAIT)


def free_port() -> int:
    """Below the ephemeral range, so that no other socket gets it while its server is down."""
    while True:
        port = 10_000 + secrets.randbelow(20_000)
        with socket.socket() as unused, suppress(OSError):
            unused.bind(("127.0.0.1", port))
            return port


@contextmanager
def server(binary: str, directory: Path, port: int, *flags: str) -> Iterator[None]:
    """A member that is killed at the end, and can be started again on the same port.

    `{peer}` in a flag stands for its peer URL.
    """
    url, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{free_port()}"
    command = [binary, "serve", f"--data-dir={directory}", f"--listen-client-urls={url}"]
    command += [f"--listen-peer-urls={peer}", *(it.replace("{peer}", peer) for it in flags)]
    with subprocess.Popen(command, env={}, stderr=subprocess.DEVNULL) as process:
        try:
            with connect(url, timeout=WAIT) as client:
                client.timestamp()
            yield
        finally:
            process.kill()
