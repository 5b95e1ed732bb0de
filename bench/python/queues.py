"""Compares a Celery worker's rate on many queues with that on one, if each call is delayed.

Usage: queues.py 127.0.0.1:PORT [--queues 30] [--delay-ms 10] [--jobs 600] [--rounds 5]

It needs a server on that port. One queue has a backlog, and the others stay empty. The worker has
Celery's default settings and the pool `solo`, and reaches the server through delay.py.
"""

import argparse
import multiprocessing
import os
import random
import socket
import statistics
import subprocess
import sys
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import celery

TIMEOUT = 120.0


def application(port: int) -> Any:
    app = celery.Celery(broker=f"conclave://127.0.0.1:{port}")
    app.conf.broker_transport = "conclave.celery:Transport"
    return app


def work(port: int, queues: list[str], jobs: int, rates: Connection) -> None:
    """Sends the rate after the first fifth of the jobs, during which the worker starts."""
    app, times = application(port), []

    def note() -> None:
        times.append(time.monotonic())
        if len(times) == jobs:
            steady = times[jobs // 5 :]
            rates.send((len(steady) - 1) / (steady[-1] - steady[0]))

    app.task(name="note")(note)
    # Celery announces its shutdown among the results.
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
    pool = ["--pool=solo", "--concurrency=1", "--without-mingle"]
    app.worker_main(["--quiet", "worker", *pool, f"--queues={','.join(queues)}"])


def measure(producer: Any, worker_port: int, queues: int, jobs: int) -> float:
    names = [uuid.uuid4().hex for _ in range(queues)]
    for _ in range(jobs):
        producer.send_task("note", queue=names[-1])
    receiving, sending = multiprocessing.Pipe(duplex=False)
    worker = multiprocessing.Process(target=work, args=(worker_port, names, jobs, sending))
    worker.start()
    try:
        if not receiving.poll(TIMEOUT):
            raise TimeoutError("the backlog did not drain")
        return float(receiving.recv())
    finally:
        worker.terminate()
        worker.join(10)
        worker.kill()


def free_port() -> int:
    """Below the range from which outgoing connections take theirs."""
    while True:
        port = random.SystemRandom().randrange(10_000, 30_000)
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port


@contextmanager
def delayed(port: int, delay_ms: float) -> Iterator[int]:
    """The port of a proxy that adds this much to a round trip."""
    near = free_port()
    script = Path(__file__).with_name("delay.py")
    with subprocess.Popen([sys.executable, script, str(delay_ms), f"{near}:{port}"]) as proxy:
        try:
            yield near
        finally:
            proxy.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("address", help="127.0.0.1:PORT of a server")
    parser.add_argument("--queues", type=int, default=30)
    parser.add_argument("--delay-ms", type=float, default=10)
    parser.add_argument("--jobs", type=int, default=600)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    port, ratios = int(options.address.rpartition(":")[2]), []
    producer = application(port)
    with delayed(port, options.delay_ms) as near:
        for _ in range(options.rounds):
            one, many = (measure(producer, near, it, options.jobs) for it in (1, options.queues))
            print(f"{one:.0f} tasks per second on one queue, and {many:.0f} on {options.queues}")
            ratios.append(many / one)
    print(f"median ratio {statistics.median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f})")


if __name__ == "__main__":
    multiprocessing.set_start_method("spawn")
    main()
