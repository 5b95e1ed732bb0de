"""Prints the jobs per second of Conclave or Celery, for `bench/run clients`.

Producers first fill a queue, which workers then drain. Finally, both run together.
"""

import argparse
import functools
import multiprocessing
import os
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from systems import CeleryOnConclave, CeleryOnRedis, Conclave, System, Tasks

Connect = Callable[[], System]
SYSTEMS: dict[str, Callable[[argparse.Namespace, str], System]] = {
    "conclave": lambda it, queue: Conclave(it.address, queue),
    "tasks": lambda it, queue: Tasks(it.address, queue, it.keep_result),
    "celery": lambda it, queue: CeleryOnRedis(it.address, queue, it.pool, it.prefetch),
    "celery-conclave": lambda it, queue: CeleryOnConclave(it.address, queue, it.pool, it.prefetch),
}
TIMEOUT = 120.0
# Each poll takes CPU time from the processes that are measured.
POLL = 0.025


def produce(connect: Connect, threads: int, jobs: int, ready: threading.Barrier) -> None:
    system = connect()
    system.put()

    def put_share(_: int) -> None:
        for _ in range(jobs // threads):
            system.put()

    ready.wait(TIMEOUT)
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(put_share, range(threads)))


def work(connect: Connect, concurrency: int) -> None:
    # Celery announces its shutdown among the results.
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
    connect().work(concurrency)


@contextmanager
def running(
    count: int, target: Callable[..., None], *arguments: object
) -> Iterator[list[multiprocessing.Process]]:
    processes = [multiprocessing.Process(target=target, args=arguments) for _ in range(count)]
    for process in processes:
        process.start()
    try:
        yield processes
    finally:
        for process in processes:
            process.terminate()
        for process in processes:
            process.join(10)
            process.kill()


def fall_to(system: System, level: int) -> tuple[int, float]:
    """Waits until at most `level` jobs are unfinished. Returns their number and the time."""
    deadline = time.monotonic() + TIMEOUT
    while (left := system.unfinished()) > level:
        if time.monotonic() > deadline:
            raise TimeoutError(f"{left} jobs are unfinished")
        time.sleep(POLL)
    return left, time.monotonic()


def enqueue(
    connect: Connect, processes: int, threads: int, jobs: int, then: Callable[[], object]
) -> float:
    """The rate of jobs, from when the producers are connected until `then` has returned."""
    ready, share = multiprocessing.Barrier(processes + 1), jobs // processes // threads * threads
    with running(processes, produce, connect, threads, share, ready) as producers:
        ready.wait(TIMEOUT)
        start = time.monotonic()
        for producer in producers:
            producer.join(TIMEOUT)
            if producer.exitcode != 0:
                raise RuntimeError("a producer failed")
        then()
        return share * processes / (time.monotonic() - start)


def drain(system: System, backlog: int) -> float:
    """The rate of jobs after the first fifth, during which the workers start."""
    left, start = fall_to(system, backlog * 4 // 5)
    return left / (fall_to(system, 0)[1] - start)


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("system", choices=SYSTEMS)
    parser.add_argument("address", help="Conclave's endpoints, or HOST:PORT of an empty Redis")
    parser.add_argument("--jobs", type=int, default=4000)
    parser.add_argument("--processes", type=int, default=2, help="producers, and as many workers")
    parser.add_argument("--threads", type=int, default=8, help="per producer")
    parser.add_argument("--concurrency", type=int, default=1, help="per worker")
    parser.add_argument("--keep-result", type=float, default=0, help="for tasks, in seconds")
    parser.add_argument("--pool", default="solo", help="Celery's pool")
    parser.add_argument("--prefetch", type=int, default=4, help="Celery's prefetch multiplier")
    return parser.parse_args()


def main() -> None:
    it, queue = options(), uuid.uuid4().hex
    connect = functools.partial(SYSTEMS[it.system], it, queue)
    system, producing = connect(), functools.partial(enqueue, connect, it.processes, it.threads)
    print(f"enqueue-serially {enqueue(connect, 1, 1, it.jobs // 4, lambda: None):.0f}")
    print(f"enqueue {producing(it.jobs, lambda: None):.0f}")
    backlog = system.unfinished()
    with running(it.processes, work, connect, it.concurrency):
        print(f"drain {drain(system, backlog):.0f}")
        print(f"end-to-end {producing(it.jobs, lambda: fall_to(system, 0)):.0f}")


if __name__ == "__main__":
    multiprocessing.set_start_method("fork")
    main()
