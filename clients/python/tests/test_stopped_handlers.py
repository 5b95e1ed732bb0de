"""A handler that is told to stop waits no longer, and its successor waits for it."""

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress

import pytest
from harness import WAIT, contenders, until, working

from conclave import ClaimLost, Client, Job, NewJob, WaitTimeout, aio, despite_loss
from conclave.tasks import App
from conclave.testing import Cluster, drain

WAITS: dict[str, Callable[[Client, str], object]] = {
    "lock": lambda client, name: client.lock(name).acquire(),
    "result": lambda client, name: client.queue(name).result(client.queue(name).put("")),
    "barrier": lambda client, name: client.barrier(name, 2).wait(),
    "counter": lambda client, name: client.counter(name).wait(1),
    "take": lambda client, name: client.queue(name).take(),
    "watch": lambda client, name: client.keys.watch(name + "key").next(),
}


@pytest.mark.parametrize("wait", WAITS)
def test_a_wait_ends_with_its_job(client: Client, other: Client, name: str, wait: str) -> None:
    ends: list[str] = []

    def handle(_: Job) -> None:
        # The second begins after the stop. Neither needs to be of the worker's client.
        for suffix in "ab":
            with pytest.raises(ClaimLost, match="told to stop: timed_out"):
                WAITS[wait](other, name + suffix)
            ends.append(suffix)
        with despite_loss(), pytest.raises(WaitTimeout):
            client.counter(name).wait(1, wait=0.01)
        ends.append("recorded")

    if wait == "lock":
        client.lock(name + "a", name + "b").acquire()
    client.queue(name).put("", attempt_timeout=0.3, attempts=1)
    with working(client.queue(name), handle):
        until(lambda: len(ends) == 3)


def test_a_task_below_a_lock_does_not_begin_after_its_cancel(
    cluster: Cluster, other: Client, name: str
) -> None:
    app, ran = App(cluster.endpoints, queue=name), []

    @app.task
    @app.client.lock(name)
    def report() -> None:
        ran.append(True)

    result = report.enqueue()
    worker = threading.Thread(target=app.work, kwargs={"drain": True})
    with other.lock(name):
        worker.start()
        until(lambda: contenders(cluster, name) == 2)
        assert result.cancel()
        until(lambda: contenders(cluster, name) == 1)
    worker.join(WAIT)
    app.close()
    assert not ran


def test_a_wait_that_a_shutdown_ends_costs_no_attempt(client: Client, name: str) -> None:
    def handle(_: Job) -> None:
        stop.set()
        client.counter(name).wait(1)

    stop, queue = threading.Event(), client.queue(name)
    queue.put("", attempts=1)
    queue.work(handle, stop=stop, stop_timeout=0)
    assert queue.take(wait=WAIT)[0].attempt == 1


def test_an_async_handler_is_cancelled_and_the_waits_of_its_threads_end(
    cluster: Cluster, client: Client, name: str
) -> None:
    async def main() -> None:
        async def handle(_: aio.Job) -> None:
            thread = asyncio.create_task(asyncio.to_thread(client.counter(name).wait, 1))
            with pytest.raises(asyncio.CancelledError):
                await tasks.counter(name).wait(1)
            with pytest.raises(ClaimLost):
                await thread
            stop.set()

        stop = asyncio.Event()
        async with aio.connect(cluster.endpoints) as tasks:
            await tasks.queue(name).work(handle, stop=stop)

    client.queue(name).put("", attempt_timeout=0.3, attempts=1)
    asyncio.run(asyncio.wait_for(main(), WAIT))


@pytest.mark.parametrize("is_straggler", [False, True])
def test_the_next_job_of_a_group_starts_once_the_handler_has_ended(
    cluster: Cluster, name: str, is_straggler: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conclave._worker.GRACE", 0 if is_straggler else WAIT)
    started, may_end = [], threading.Event()

    def handle(job: Job) -> None:
        started.append(job.body)
        may_end.wait(WAIT)

    with cluster.connect() as client, working(queue := client.queue(name), handle, 2):
        first, _ = [queue.put(body, group="ann") for body in ("first", "second")]
        until(lambda: started)
        queue.cancel(first)
        with suppress(WaitTimeout):
            client.counter(name).wait(1, wait=0.3)
        assert (started, queue.stats().stopping) == ([b"first"], 1)
        monkeypatch.setattr("harness.WAIT", 20)  # The cluster gives up after 30 s.
        may_end.set()
        until(lambda: len(started) == 2)


@pytest.mark.parametrize("then", [False, True])
def test_a_late_report_of_a_taken_job_frees_its_place(
    client: Client, name: str, then: bool
) -> None:
    queue = client.queue(name)
    queue.put("", group="ann")
    [job] = queue.take()
    queue.cancel(job.number)
    queue.put("", group="ann")
    assert not queue.take(wait=0)
    with pytest.raises(ClaimLost):
        job.complete(then=[NewJob(name, "")] * then)
    assert queue.take(wait=0)


def test_a_drain_goes_on_behind_a_cancelled_job(client: Client, name: str) -> None:
    def handle(job: Job) -> None:
        if job.body == b"first":
            queue.cancel(job.number)
            job.wait_cancelled(WAIT)

    queue = client.queue(name)
    client.put_jobs([NewJob(name, body, group="ann") for body in ("first", "second")])
    drained = drain(queue, handle)
    assert (drained.completed, drained.remaining) == (1, 0)
