import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from harness import WAIT, until

from conclave import ClaimLost, Client, Job, JobFailed, NewJob, Queue, QueueFull, WaitTimeout


@contextmanager
def working(
    queue: Queue, handler: Callable[[Job], object], concurrency: int = 1
) -> Iterator[threading.Event]:
    stop = threading.Event()
    with ThreadPoolExecutor() as threads:
        worker = threads.submit(queue.work, handler, concurrency=concurrency, stop=stop)
        try:
            yield stop
        finally:
            stop.set()
            worker.result(WAIT)


def test_a_worker_runs_jobs_concurrently_and_stores_results(client: Client, name: str) -> None:
    queue, together = client.queue(name), threading.Barrier(4, timeout=WAIT)
    numbers = client.put_jobs(NewJob(name, f"job {n}", keep_result=600) for n in range(40))

    def handle(job: Job) -> bytes:
        together.wait()
        assert queue.stats().claimed <= 4
        return job.body.upper()

    with working(queue, handle, 4):
        results = [queue.result(number, wait=WAIT) for number in numbers]
    assert results == [b"JOB %d" % n for n in range(40)]


def test_a_failing_job_is_retried_and_then_dead(client: Client, name: str) -> None:
    queue, attempts = client.queue(name), []
    queue.configure(attempts=2, backoff=0.01)

    def handle(job: Job) -> None:
        attempts.append(job.attempt)
        raise SystemExit if job.attempt == 1 else ValueError("no such user")

    with working(queue, handle), pytest.raises(JobFailed, match="ValueError: no such user"):
        queue.result(queue.put("x"), wait=WAIT)
    assert attempts == [1, 2]


def test_a_rejected_follow_up_does_not_stall_the_worker(client: Client, name: str) -> None:
    queue, full = client.queue(name), client.queue(name + "full")
    queue.configure(attempts=1, keep_result=600)
    full.configure(max_jobs=1)
    with working(queue, lambda job: job.complete("ok", then=[NewJob(name + "full", "y")])):
        assert queue.result(queue.put("x"), wait=WAIT) == b"ok"
        with pytest.raises(JobFailed, match="QueueFull"):
            queue.result(queue.put("x"), wait=WAIT)
    with pytest.raises(QueueFull):
        full.put("z")


def test_a_handler_learns_of_cancellation(client: Client, name: str) -> None:
    queue, seen = client.queue(name), []
    number = queue.put("x")
    with working(queue, lambda job: seen.append(job.wait_cancelled(WAIT))):
        until(lambda: queue.stats().claimed)
        assert queue.cancel(number)
    assert seen == [True]


def test_a_stopped_worker_finishes_only_its_running_job(client: Client, name: str) -> None:
    queue, started = client.queue(name), threading.Event()
    queue.configure(keep_result=600)

    def handle(job: Job) -> None:
        started.set()
        stop.wait(WAIT)

    with working(queue, handle) as stop:
        first, second = queue.put("1"), queue.put("2")
        assert started.wait(WAIT)
    assert queue.result(first, wait=0) == b""
    with pytest.raises(WaitTimeout):
        queue.result(second, wait=0)
    assert [job.attempt for job in queue.take(wait=0)] == [1]


def test_a_worker_continues_in_a_new_session(client: Client, name: str) -> None:
    queue, started = client.queue(name), threading.Event()
    queue.configure(backoff=0.01)

    def handle(job: Job) -> str:
        started.set()
        return f"{job.attempt} {job.attempt == 1 and job.wait_cancelled(WAIT)}"

    number = queue.put("x", keep_result=600)
    with working(queue, handle):
        assert started.wait(WAIT)
        client.session().close()
        assert queue.result(number, wait=WAIT) == b"2 False"


def test_a_claim_lasts_until_its_last_heartbeat_expires(client: Client, name: str) -> None:
    queue, body = client.queue(name), bytes(range(256)) * 4000
    number = queue.put(body, headers={"a": "b"}, key="k", priority=-1)
    assert queue.put("again", key="k") == number
    (job,) = queue.take(timeout=600)
    assert (job.body, job.headers, job.priority) == (body, {"a": "b"}, -1)
    job.extend(0.01)
    assert job.wait_cancelled(WAIT)
    with pytest.raises(ClaimLost):
        job.complete()


def test_an_oversized_result_is_dropped(client: Client, name: str) -> None:
    queue = client.queue(name)
    number = queue.put("x", keep_result=600)
    queue.take()[0].complete(bytes(5_000_000))
    with pytest.raises(JobFailed, match="dropped"):
        queue.result(number)


def test_a_schedule_enqueues_jobs(client: Client, name: str) -> None:
    queue = client.queue(name)
    assert len(queue.schedule(name, "tick", every=1)) == 3
    assert queue.take(wait=WAIT)[0].body == b"tick"
    queue.unschedule(name)
