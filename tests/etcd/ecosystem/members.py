"""Three Conclave members at the addresses that the guide shows, and the guide's code blocks."""

import json
import os
import re
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.client import HTTPException
from pathlib import Path
from typing import Any

GUIDE = Path(__file__).parents[3] / "docs/integrations/etcd-tools.md"
HOSTS = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
TIMEOUT = 120
BEGAN = time.monotonic()


def from_guide(language: str) -> str:
    """Returns the guide's only code block in `language`."""
    (block,) = re.findall(rf"^```{language}\n(.*?)^```", GUIDE.read_text("utf-8"), re.M | re.S)
    return str(block)


def passed(what: str) -> None:
    print(f"ok: {what} ({time.monotonic() - BEGAN:.0f} s)")


def wait_for(what: str, holds: Callable[[], object]) -> None:
    """Polls until `holds` returns a true value. A failed HTTP request counts as false."""
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        with suppress(OSError, HTTPException):
            if holds():
                return
        time.sleep(0.25)
    raise TimeoutError(f"waited {TIMEOUT} s for {what}")


def request(url: str, body: object = None) -> Any:
    """Gets JSON, or posts it if there is a body."""
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(url, data, timeout=20) as response:
        return json.load(response)


def spawn(name: str, *command: str) -> subprocess.Popen[bytes]:
    """Starts a process, whose output is shown if the check fails."""
    with open(f"{name}.log", "ab") as log:
        environment = {"PATH": os.environ["PATH"], "CONCLAVE_IO_THREADS": "2"}
        return subprocess.Popen(command, stdout=log, stderr=log, env=environment)


class Members:
    """A cluster whose members are named by their hosts."""

    def __init__(self) -> None:
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, *hosts: str) -> None:
        """Starts or restarts members, and waits until they serve reads."""
        for host in hosts:
            self._processes[host] = spawn(
                host,
                os.environ["CONCLAVE_BINARY"],
                "serve",
                f"--name={host}",
                f"--data-dir={host}",
                f"--listen-client-urls=http://{host}:2379",
                f"--advertise-client-urls=http://{host}:2379",
                f"--listen-peer-urls=http://{host}:2380",
                f"--initial-advertise-peer-urls=http://{host}:2380",
                "--initial-cluster=" + ",".join(f"{it}=http://{it}:2380" for it in HOSTS),
            )
        wait_for("the members", lambda: all(_call(it, "kv/range", key="YQ==") for it in hosts))

    def kill(self, *hosts: str) -> None:
        for host in hosts:
            assert self._processes[host].poll() is None, f"{host} has exited on its own"
            self._processes[host].kill()
            self._processes[host].wait(TIMEOUT)

    def kill_as_leader(self, host: str) -> None:
        """Makes a member the Raft leader, and kills it."""

        def leads() -> bool:
            statuses = {it: _call(it, "maintenance/status") for it in HOSTS}
            ids = {it: status["header"]["member_id"] for it, status in statuses.items()}
            leader = next((it for it in HOSTS if statuses[it].get("leader") == ids[it]), None)
            if leader and leader != host:
                _call(leader, "maintenance/transfer-leadership", targetID=ids[host])
            return leader == host

        wait_for(f"{host} to lead", leads)
        self.kill(host)


def _call(host: str, path: str, **fields: str) -> Any:
    return request(f"http://{host}:2379/v3/{path}", fields)


@contextmanager
def running_members() -> Iterator[Members]:
    """Starts a cluster in the current directory. All processes end with this one."""
    assert os.getppid() == 1, "run .ci/ecosystem: this check needs its own namespaces"
    for command in ["link set lo up", *(f"address add {host} dev lo" for host in HOSTS)]:
        subprocess.run(["ip", *command.split()], check=True, timeout=TIMEOUT)
    try:
        members = Members()
        members.start(*HOSTS)
        yield members
    except Exception:
        for log in sorted(Path().glob("*.log")):
            print(f"\n== {log.name}", *log.read_text().splitlines()[-30:], sep="\n")
        raise
