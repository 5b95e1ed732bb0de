"""The two job systems behind one interface. Each process creates its own instance."""

from typing import Protocol

import celery
import redis

import conclave

BODY = "x" * 100


def handle(job: object) -> None:
    pass


class System(Protocol):
    def put(self) -> None:
        """Enqueues a job, and returns once it is on disk."""

    def work(self, concurrency: int) -> None:
        """Runs an empty handler for each job, forever."""

    def unfinished(self) -> int:
        """The number of jobs that the server has not yet seen acknowledged."""


class Conclave:
    def __init__(self, endpoints: str, queue: str) -> None:
        self._queue = conclave.connect(endpoints).queue(queue)

    def put(self) -> None:
        self._queue.put(BODY)

    def work(self, concurrency: int) -> None:
        self._queue.work(handle, concurrency=concurrency)

    def unfinished(self) -> int:
        stats = self._queue.stats()
        return stats.ready + stats.claimed + stats.retrying


class Celery:
    def __init__(self, address: str, queue: str, pool: str, prefetch: int) -> None:
        self._queue, self._pool = queue, pool
        self._redis = redis.Redis.from_url(f"redis://{address}")
        self._app = celery.Celery(broker=f"redis://{address}")
        self._app.conf.update(
            task_default_queue=queue,
            # As with Conclave, a job survives the death of its worker.
            task_acks_late=True,
            task_ignore_result=True,
            worker_prefetch_multiplier=prefetch,
            worker_enable_remote_control=False,
            broker_pool_limit=100,
        )
        self._task = self._app.task(name="job")(handle)

    def put(self) -> None:
        self._task.delay(BODY)

    def work(self, concurrency: int) -> None:
        quiet = ["--without-gossip", "--without-mingle", "--without-heartbeat", "--loglevel=ERROR"]
        pool = [f"--pool={self._pool}", f"--concurrency={concurrency}"]
        self._app.worker_main(["--quiet", "worker", *pool, *quiet])

    def unfinished(self) -> int:
        return int(sum(self._redis.pipeline().llen(self._queue).hlen("unacked").execute()))
