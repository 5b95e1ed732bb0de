"""Prints the CPU time that a Celery worker with a result backend spends on a task, in µs.

It is for `bench/run clients results`. One worker with the pool `solo` and Celery's default prefetch
drains a backlog of empty tasks, and stores their results in the broker's server. Needs Linux.
"""

import argparse
import functools
import multiprocessing
import uuid
from collections.abc import Callable
from pathlib import Path

from jobs import enqueue, fall_to, running, work
from systems import CeleryOnConclave, CeleryOnRedis, System

SYSTEMS: dict[str, Callable[..., System]] = {
    "celery": CeleryOnRedis,
    "celery-conclave": CeleryOnConclave,
}
PREFETCH = 4


def cpu_us(process: multiprocessing.Process) -> float:
    """That of all its threads so far."""
    threads = Path(f"/proc/{process.pid}/task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("system", choices=SYSTEMS)
    parser.add_argument("address", help="Conclave's endpoints, or HOST:PORT of an empty Redis")
    parser.add_argument("--jobs", type=int, default=1000)
    options, queue = parser.parse_args(), uuid.uuid4().hex
    kind = SYSTEMS[options.system]
    connect = functools.partial(kind, options.address, queue, "solo", PREFETCH, results=True)
    enqueue(connect, 1, 8, options.jobs, lambda: None)
    system = connect()
    with running(1, work, connect, 1) as [worker]:
        # The worker starts during the first fifth.
        left, _ = fall_to(system, options.jobs * 4 // 5)
        before = cpu_us(worker)
        fall_to(system, 0)
        print(f"worker-cpu-us {(cpu_us(worker) - before) / left:.0f}")


if __name__ == "__main__":
    multiprocessing.set_start_method("fork")
    main()
