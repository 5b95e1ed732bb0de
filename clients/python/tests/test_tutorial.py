"""Follows the tutorial as its reader does, in an interactive shell on a terminal."""

import os
import re
import select
import shlex
import signal
import subprocess
import sys
import termios
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from harness import WAIT, contenders, post, until

from conclave.testing import Cluster

PAGE = (Path(__file__).parents[3] / "docs/tutorial.md").read_text("utf-8")
FILES = re.findall(r"^```python\n# (\S+)\n(.*?)^```", PAGE, re.M | re.S)
# Commands, and their output if the page shows it. The installation is a `bash` block.
STEPS = re.findall(r"^```sh\n(.*?)^```\n(?:```text\n(.*?)^```)?", PAGE, re.M | re.S)
DEFAULT_ENDPOINTS = "127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379"
CTRL_Z, ENTER = "\x1a", "\n"


class Reader:
    """Types the page's commands in order, and waits for the output that it shows."""

    def __init__(self, terminal: int) -> None:
        self.steps = list(STEPS)
        self._terminal = terminal
        self._screen = ""
        self._seen = 0

    def type(self, keys: str) -> None:
        os.write(self._terminal, keys.encode())

    def expect(self, pattern: str) -> re.Match[str]:
        """Waits for a match after the previous one."""
        deadline = time.monotonic() + WAIT
        while not (match := re.compile(pattern).search(self._screen, self._seen)):
            left = max(deadline - time.monotonic(), 0)
            is_readable = left and select.select([self._terminal], [], [], left)[0]
            assert is_readable, f"{pattern!r} did not appear:\n{self._screen}"
            self._screen += os.read(self._terminal, 1 << 16).decode(errors="replace")
            assert "Traceback" not in self._screen, self._screen
        self._seen = match.end()
        return match

    def step(self, replace: tuple[str, str] = ("", ""), then: str = "") -> list[int]:
        """Runs the next block. Returns its tokens, terms and attempts, which may differ."""
        commands, output = self.steps.pop(0)
        assert replace[0] in commands
        self.type(commands.replace(*replace) + then)
        numbers: list[int] = []
        for line in output.splitlines():
            parts = re.split(r"(?:(?<=token )|(?<=term )|(?<=attempt ))\d+", line)
            numbers += map(int, self.expect(r"(\d+)".join(map(re.escape, parts))).groups())
        return numbers


@contextmanager
def shell(directory: Path) -> Iterator[int]:
    """The terminal of a shell with job control. Its jobs are killed at the end."""
    terminal, device = os.openpty()
    modes = termios.tcgetattr(device)
    modes[3] &= ~termios.ECHO
    termios.tcsetattr(device, termios.TCSANOW, modes)
    environment = {k: v for k, v in os.environ.items() if not k.startswith("CONCLAVE_")}
    # As a session leader, an interactive bash makes this its controlling terminal.
    process = subprocess.Popen(
        ["bash", "--norc", "--noediting", "-i"],
        cwd=directory,
        env=environment | {"PS1": "", "HISTFILE": "", "LC_ALL": "C"},
        stdin=device,
        stdout=device,
        stderr=device,
        start_new_session=True,
    )
    try:
        yield terminal
    finally:
        until(lambda: not kill_session(process.pid))
        process.wait()
        os.close(terminal)
        os.close(device)


def kill_session(session: int) -> bool:
    """Whether any process was alive. Each job has its own group, so `killpg` would miss them."""
    was_alive = False
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            state, _, _, its_session, *_ = stat.read_bytes().rpartition(b")")[2].split()
            if int(its_session) == session and state != b"Z":
                os.kill(int(stat.parent.name), signal.SIGKILL)
                was_alive = True
    return was_alive


def pay_out_once(reader: Reader) -> None:
    [first] = reader.step()
    reader.type(CTRL_Z)
    reader.expect("Stopped")
    [second] = reader.step()
    reader.type(ENTER)
    reader.expect("paid")
    [rejected] = reader.step(then=ENTER)
    assert rejected == first < second


def fail_over(reader: Reader, cluster: Cluster) -> None:
    [east] = reader.step()
    reader.step()
    until(lambda: contenders(cluster, "importer") == 2)
    [west] = reader.step()
    assert east < west


def book_in_order(reader: Reader, cluster: Cluster) -> None:
    [first] = reader.step()
    reader.step()

    def jobs() -> list[tuple[str, str]]:
        listed = post(cluster.endpoints[0], "/v1/queue/show", queue="sales", which="ALL")["jobs"]
        return [(job["number"], job["behind"]) for job in listed]

    until(lambda: len(jobs()) == 2)
    (top_up, _), (_, purchase_is_behind) = jobs()
    assert purchase_is_behind == top_up
    [repeated, _] = reader.step()
    assert first < repeated


def kill_the_leader(reader: Reader, cluster: Cluster) -> None:
    reader.step()
    endpoint = reader.expect(r"(127\.0\.0\.1:\d+) +node\d +leader")[1]
    pid = cluster.pids[cluster.endpoints.index(endpoint)]
    reader.step(replace=("LEADER_PID", str(pid)))
    until(lambda: not Path(f"/proc/{pid}").exists())
    reader.step()


@pytest.mark.timeout(300)
def test_the_tutorial(tmp_path: Path) -> None:
    for name, code in FILES:
        (tmp_path / name).write_text(code)
    with Cluster(nodes=3) as cluster, shell(tmp_path) as terminal:
        reader = Reader(terminal)
        for name, program in [("python", sys.executable), ("conclave", cluster.binary)]:
            reader.type(f"alias {name}={shlex.quote(shlex.quote(program))}\n")
        reader.step(replace=(DEFAULT_ENDPOINTS, ",".join(cluster.endpoints)))
        pay_out_once(reader)
        fail_over(reader, cluster)
        book_in_order(reader, cluster)
        kill_the_leader(reader, cluster)
        assert not reader.steps
        reader.type('wait $west; first=$?; wait $worker; echo "exit codes: $first $?."\n')
        assert reader.expect(r"exit codes: (.*)\.")[1] == "0 0"
