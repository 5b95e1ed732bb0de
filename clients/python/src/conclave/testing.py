"""A real local cluster for tests."""

import os
import random
import re
import shutil
import signal
import subprocess
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Self, Unpack

from . import Client, Options, connect
from ._clock import now

START_TIMEOUT = 60.0


class Cluster:
    """Runs `conclave dev` on free ports until it is closed, and then removes its data.

    The program is `CONCLAVE_BINARY`, or else `conclave` on the PATH. `endpoints` and the process
    IDs `pids` are in the same order. `environment` has the variables that a client needs.
    """

    def __init__(self, nodes: int = 1, *, tls: bool = False) -> None:
        binary = shutil.which(os.environ.get("CONCLAVE_BINARY") or "conclave")
        if binary is None:
            raise FileNotFoundError("put conclave on the PATH, or its path in CONCLAVE_BINARY")
        self.binary = os.path.abspath(binary)
        self.pids: list[int] = []
        self._pid = os.getpid()
        self._directory = tempfile.mkdtemp(prefix="conclave-test-")
        self._process: subprocess.Popen[bytes] | None = None
        try:
            output = self._start(nodes, tls)
        except BaseException:
            self.close()
            raise
        self.environment: dict[str, str] = dict(re.findall(r"export (\w+)=(.*)", output))
        self.endpoints = self.environment["CONCLAVE_ENDPOINTS"].split(",")
        self.pids = [int(pid) for pid in re.findall(r"kill -9 (\d+)", output)]

    def options(self) -> Options:
        """The options that a client needs besides `endpoints`."""
        return Options(
            cacert=self.environment.get("CONCLAVE_CACERT", ""),
            cert=self.environment.get("CONCLAVE_CERT", ""),
            key=self.environment.get("CONCLAVE_KEY", ""),
            user="",
            token="",
        )

    def connect(self, **options: Unpack[Options]) -> Client:
        """A new blocking client of this cluster."""
        return connect(self.endpoints, **(self.options() | options))

    def close(self) -> None:
        """Stops the servers, including paused ones."""
        if self._pid != os.getpid():
            return
        if self._process and self._process.poll() is None:
            for pid in self.pids:
                with suppress(ProcessLookupError):
                    # The ID of a killed server may belong to another process by now.
                    if os.getsid(pid) == self._process.pid:
                        os.kill(pid, signal.SIGCONT)
            # The servers stop when their parent does.
            self._process.terminate()
            try:
                self._process.wait(20)
            except subprocess.TimeoutExpired:
                self._process.kill()
                self._process.wait()
        shutil.rmtree(self._directory, ignore_errors=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _start(self, nodes: int, tls: bool) -> str:
        inherited = {k: v for k, v in os.environ.items() if not k.startswith("CONCLAVE_")}
        log = Path(self._directory, "output")
        # The other ports derive from the first, so try another if any of them is in use.
        for _ in range(10):
            port = random.SystemRandom().randrange(3000, 5500 if nodes > 3 else 12_000)
            command = [self.binary, "dev", f"--nodes={nodes}", f"--port={port}"]
            with log.open("wb") as file:
                self._process = subprocess.Popen(
                    command + ["--tls"] * tls,
                    stdin=subprocess.DEVNULL,
                    stdout=file,
                    stderr=file,
                    env=inherited | {"TMPDIR": self._directory},
                    start_new_session=True,
                )
            if _is_ready(self._process, log):
                return log.read_text()
            if "in use" not in log.read_text():
                break
        raise RuntimeError(f"conclave dev did not start:\n{log.read_text()}")


def _is_ready(process: subprocess.Popen[bytes], log: Path) -> bool:
    deadline = now() + START_TIMEOUT
    while process.poll() is None and now() < deadline:
        if "Ctrl-C stops" in log.read_text():
            return True
        time.sleep(0.02)
    return False
