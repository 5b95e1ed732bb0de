"""The job systems behind one interface. Each process creates its own instance."""

from typing import Any, Protocol

import celery
import redis

import conclave
import conclave.tasks

BODY = "x" * 100


def handle(job: Any) -> None:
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


class Tasks(Conclave):
    """Like Celery here, it keeps no results, unless `keep_result` is positive."""

    def __init__(self, endpoints: str, queue: str, keep_result: float) -> None:
        super().__init__(endpoints, queue)
        self._app = conclave.tasks.App(endpoints, queue=queue)
        self._task = self._app.task(keep_result=keep_result)(handle)

    def put(self) -> None:
        self._task.enqueue(BODY)

    def work(self, concurrency: int) -> None:
        self._app.work(concurrency=concurrency)


class Celery:
    """One application for both brokers. With `results`, the broker is also the result backend."""

    def __init__(self, broker: str, queue: str, pool: str, prefetch: int, results: bool) -> None:
        self._pool = pool
        self._app = celery.Celery(broker=broker, backend=broker if results else None)
        self._app.conf.update(
            task_default_queue=queue,
            # As with Conclave, a job survives the death of its worker.
            task_acks_late=True,
            task_ignore_result=not results,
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


class CeleryOnConclave(Celery):
    def __init__(
        self, endpoints: str, queue: str, pool: str, prefetch: int, results: bool = False
    ) -> None:
        super().__init__(f"conclave://{endpoints}", queue, pool, prefetch, results)
        if results:
            # The scheme alone would need the package to be installed.
            self._app.conf.result_backend = f"conclave.celery:Backend+conclave://{endpoints}"
        self._app.conf.broker_transport = "conclave.celery:Transport"
        self._jobs = Conclave(endpoints, queue)

    def unfinished(self) -> int:
        return self._jobs.unfinished()


class CeleryOnRedis(Celery):
    def __init__(
        self, address: str, queue: str, pool: str, prefetch: int, results: bool = False
    ) -> None:
        super().__init__(f"redis://{address}", queue, pool, prefetch, results)
        self._queue, self._redis = queue, redis.Redis.from_url(f"redis://{address}")

    def unfinished(self) -> int:
        counts = self._redis.pipeline()
        counts.llen(self._queue)
        counts.hlen("unacked")
        return int(sum(counts.execute()))
