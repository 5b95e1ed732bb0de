"""Compares the relay with River on one PostgreSQL, in turns. `bench/run postgres` runs it.

It imports the helpers in postgres/tests, and runs in the environment of those tests.
"""

import os
import re
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from manual import install
from servers import ROOT, TOOLS, Postgres, Relay, run

# Each trial needs a new cluster, while PostgreSQL keeps running.
CLUSTER = """
source bench/common
cluster "${SERVER_BINARY:-$conclave}" serve
echo "$endpoints"
cat
"""


@contextmanager
def cluster() -> Iterator[str]:
    """Yields the endpoints of a new cluster, which stops when its shell's input is closed."""
    command, pipe = ["bash", "-euc", CLUSTER], subprocess.PIPE
    with subprocess.Popen(command, cwd=ROOT, stdin=pipe, stdout=pipe, text=True) as shell:
        endpoints = shell.stdout and shell.stdout.readline().strip()
        if not endpoints:
            raise RuntimeError("the cluster did not start")
        yield endpoints


class Trial:
    """One system on a new database."""

    def __init__(self, postgres: Postgres, system: str, stack: ExitStack) -> None:
        self.system, self.db, self.stack = system, install(postgres.create()), stack
        stack.callback(self.db.drop)
        self.directory = Path(stack.enter_context(TemporaryDirectory(dir=postgres.directory)))
        if system == "conclave":
            os.environ["CONCLAVE_ENDPOINTS"] = stack.enter_context(cluster())

    def drive(self, what: str, size: int) -> str:
        url = self.db.url("owner") + "?sslmode=disable"
        return run(TOOLS / "postgres-bench", self.system, url, what, str(size))

    @contextmanager
    def relaying(self) -> Iterator[None]:
        if self.system == "river":
            yield
            return
        relay = Relay(self.directory, self.db.url("relay") + "?sslmode=disable")
        self.stack.callback(relay.stop)
        yield
        (peak,) = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{relay.child.pid}/status").read_text())
        print(f"  the relay's peak memory: {int(peak) >> 10} MiB")

    def measure(self, what: str, size: int) -> float:
        with self.relaying():
            return float(self.drive(what, size))

    def drain(self, jobs: int, has_worker: bool = True) -> float:
        """Without a worker, it ends when the last row has left the outbox."""
        self.drive("fill", jobs)
        self.db.sql("VACUUM ANALYZE")
        self.db.sql("CHECKPOINT")
        last = f"SELECT FROM conclave.outbox WHERE queue = 'mail' AND id = {jobs}"
        began = time.monotonic()
        with self.relaying(), self.db.connect() as connection:
            if has_worker:
                self.drive("drain", jobs)
            while connection.execute(last).fetchall():
                time.sleep(0.05)
            return jobs / (time.monotonic() - began)


def compare(postgres: Postgres) -> None:
    def report(
        title: str, measure: Callable[[Trial], float], *systems: str, rounds: int = 3
    ) -> float:
        """Returns Conclave's median."""
        print(title)
        results: dict[str, list[int]] = {it: [] for it in systems}
        for system in systems * rounds:
            with ExitStack() as stack:
                results[system].append(round(measure(Trial(postgres, system, stack))))
        for system, values in results.items():
            print(f"  {system}: {median(values)}, the median of {values}")
        return median(results["conclave"])

    both = ["conclave", "river"]
    half = int(report("commits per second", lambda it: it.measure("commits", 4), *both) / 2)
    report(f"p99 in ms at {half} commits per second", lambda it: it.measure("latency", half), *both)
    report("jobs per second, of 100,000", lambda it: it.drain(100_000), *both)
    report("rows per second, of 100,000", lambda it: it.drain(100_000, False), "conclave")
    report("rows per second, of a million", lambda it: it.drain(10**6, False), "conclave", rounds=1)


if __name__ == "__main__":
    # Not in /tmp, which may be in memory.
    with TemporaryDirectory(dir=ROOT / "target") as directory:
        server = Postgres(Path(directory))
        try:
            compare(server)
        finally:
            server.stop(signal.SIGQUIT)
