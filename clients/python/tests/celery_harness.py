"""A Celery application with real workers."""

import json
import os
import signal
import subprocess
import sys
import uuid
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

import celery_app
from harness import WAIT, until
from kombu import pools

import conclave
from conclave.celery import _urls

Process = subprocess.Popen[bytes]


class Project:
    """Has its own queue and exchanges, so that several can share a cluster."""

    def __init__(self, endpoints: list[str], directory: Path, **settings: Any) -> None:
        self.name, self.directory = uuid.uuid4().hex, directory
        self.settings = {
            "broker_url": f"conclave://{','.join(endpoints)}",
            "result_backend": "conclave://",
            "task_default_queue": self.name,
            "control_exchange": self.name,
            "event_exchange": f"{self.name}.events",
        } | settings
        self.app = celery_app.create(self.settings)
        self.client = conclave.connect(endpoints)
        self.queue = self.client.queue(self.name)
        self._processes: list[Process] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._processes:
            kill(process)
        print(self.log())
        self.client.close()
        self.app.close()
        pools.reset()
        # They would go on calling a port that is no longer this test's.
        while _urls._clients:
            conclave.Client(_urls._clients.popitem()[1]).close()

    def task(self, name: str, *arguments: object) -> Any:
        return self.app.signature(name, arguments)

    def start(self, *arguments: str) -> Process:
        """Runs the command `celery` in a process group of its own."""
        environment = {k: v for k, v in os.environ.items() if not k.startswith("CONCLAVE_")}
        environment["SETTINGS"] = json.dumps(self.settings)
        environment["PYTHONPATH"] = str(Path(celery_app.__file__).parent)
        with open(self.directory / "log", "ab") as log:
            process = subprocess.Popen(
                [sys.executable, "-m", "celery", "-A", "celery_app", *arguments],
                cwd=self.directory,
                env=environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._processes.append(process)
        return process

    def worker(self, pool: str = "solo", *options: str, mingle: bool = False) -> Process:
        """Returns once it is ready."""
        node = f"w{len(self._processes)}@test"
        options = (*options, *([] if mingle else ["--without-mingle"]))
        process = self.start("worker", "-P", pool, "-c2", "-n", node, "-l", "INFO", *options)
        until(lambda: f"{node} ready" in self.log() or process.poll() is not None)
        assert f"{node} ready" in self.log()
        return process

    def log(self) -> str:
        return self._read("log")

    def runs(self) -> list[dict[str, Any]]:
        """What the tasks `note`, `block` and `crash` have recorded at their start."""
        return [json.loads(line) for line in self._read("runs").split("\n")[:-1]]

    def labels(self) -> list[Any]:
        return [run["label"] for run in self.runs()]

    def is_drained(self) -> bool:
        stats = self.queue.stats()
        return stats.ready + stats.delayed + stats.claimed + stats.retrying == 0

    def _read(self, name: str) -> str:
        file = self.directory / name
        return file.read_text() if file.exists() else ""


def kill(process: Process) -> None:
    """Kills a worker along with its pool."""
    if process.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait(WAIT)


def stop(process: Process) -> None:
    """A warm shutdown."""
    process.terminate()
    assert process.wait(WAIT) == 0
