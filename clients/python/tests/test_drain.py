"""Running a queue's jobs at once in a test."""

import asyncio
import signal
import sqlite3
import threading
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest
from harness import WAIT, post

from conclave import Client, Job, NewJob, Permanent, Queue, aio
from conclave.tasks import App, Snooze
from conclave.testing import Cluster, Drained, adrain, drain

DAY = 86_400


@pytest.fixture
def queue(client: Client, name: str) -> Queue:
    client.queue(name).configure(backoff=DAY)
    return client.queue(name)


def counts(drained: Drained) -> tuple[int, int, int]:
    return drained.completed, drained.failed, drained.remaining


def test_jobs_run_by_due_time_and_in_the_order_of_groups(queue: Queue, name: str) -> None:
    ran: list[bytes] = []
    queue.put("c", due=datetime.now(UTC) + timedelta(days=3), group="g")
    queue.put("d", delay=60, group="g", batch=name)
    queue.put("e", delay=60, after=name)
    queue.put("b", delay=DAY)
    queue.put("a", keep_result=60)
    assert counts(drain(queue, lambda job: ran.append(job.body))) == (5, 0, 0)
    assert b"".join(ran) == b"abcde"


def test_retries_run_before_a_job_that_is_due_later(queue: Queue) -> None:
    ran: list[bytes] = []

    def handle(job: Job) -> None:
        ran.append(job.body)
        assert job.body == b"expire" or job.attempt == 3

    queue.put("charge")
    queue.put("expire", delay=30 * DAY)
    drain(queue, handle)
    assert ran == [b"charge"] * 3 + [b"expire"]


def test_a_failing_job_dies_and_stays_dead(queue: Queue, name: str) -> None:
    queue.configure(halt_on_dead=True)
    queue.put("", attempts=3, group="g", batch=name)
    queue.put("held", after=name, delay=DAY)
    queue.put("blocked", group="g", delay=DAY)
    drained = drain(queue, lambda job: job.fail("reported") if job.attempt == 2 else 1 / 0)
    assert counts(drained) == (0, 3, 2)
    assert isinstance(drained.errors[0], ZeroDivisionError)
    assert str(drained.errors[1]) == "reported"
    assert counts(drain(queue, print)) == (0, 0, 2)


def test_jobs_that_end_meanwhile_are_left_alone(queue: Queue, cluster: Cluster) -> None:
    first, dying, cancelled = (queue.put("", delay=days * DAY) for days in (1, 2, 3))

    def handle(job: Job) -> None:
        if job.number != first:
            raise Permanent("no")
        queue.cancel(cancelled)
        post(cluster.endpoints[0], "/v1/queue/reschedule", numbers=[dying])

    assert counts(drain(queue, handle)) == (1, 1, 0)


def test_an_attempt_that_times_out_has_failed(queue: Queue) -> None:
    queue.put("", attempts=1, attempt_timeout=0.05)
    drained = drain(queue, lambda job: job.wait_cancelled(WAIT))
    assert counts(drained) == (0, 1, 0) and "timed out" in str(drained.errors[0])


@pytest.mark.parametrize("delay", [0, DAY])
def test_an_endless_job_ends_the_drain(queue: Queue, name: str, delay: int) -> None:
    queue.put("")
    again = [NewJob(name, "", delay=delay)]
    with pytest.raises(RuntimeError, match="3 attempts"):
        drain(queue, lambda job: job.snooze(delay), max_attempts=3)
    with pytest.raises(RuntimeError, match="3 attempts"):
        drain(queue, lambda job: job.complete(then=again), max_attempts=3)
    assert counts(drain(queue, print, max_attempts=1)) == (1, 0, 0)


def test_withheld_jobs_remain(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("conclave._draining.PATIENCE", 0.05)
    for delay in (0, 0, 0, DAY):
        queue.put("", delay=delay)
    queue.take()
    queue.configure(paused=True)
    assert counts(drain(queue, print)) == (0, 0, 4) and queue.stats().delayed == 1
    queue.configure(paused=False, rate=1, rate_period=DAY)
    assert counts(drain(queue, lambda job: 1 / 0)) == (0, 1, 4)


def test_a_groups_pause_is_skipped_like_a_delay_unless_it_has_no_end(queue: Queue) -> None:
    ran: list[bytes] = []

    def handle(job: Job) -> None:
        ran.append(job.body)
        if job.body == b"a" and job.snoozes < 3:
            raise Snooze(0.4 * DAY, group=True)

    queue.put("a", group="acme")
    queue.put("b", group="acme")
    queue.put("c", delay=DAY)
    queue.put("never", group="stopped", delay=60)
    queue.pause_group("stopped")
    queue.pause_group("idle", DAY)
    assert counts(drain(queue, handle)) == (3, 0, 1)
    assert b"".join(ran) == b"aaacab"
    assert [it.name for it in queue.groups(paused_only=True)] == ["stopped", "idle"]
    assert queue.stats().delayed == 1


def test_a_group_with_a_slow_rate_does_not_end_the_drain_of_the_others(
    queue: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conclave._draining.PATIENCE", 0.05)
    queue.configure(group_rate=1, group_rate_period=DAY)
    queue.put("", group="slow")
    queue.put("", group="slow")
    queue.put("", group="other", delay=60)
    assert counts(drain(queue, print)) == (2, 0, 1)


def test_an_async_handler_runs_on_the_tests_loop(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async def handle(job: aio.Job) -> None:
            assert asyncio.get_running_loop() is loop and job.attempt == 2

        loop = asyncio.get_running_loop()
        async with aio.connect(cluster.endpoints) as client:
            assert counts(await adrain(client.queue(name), handle)) == (0, 0, 0)
            await client.queue(name).put("", delay=DAY)
            assert counts(await adrain(client.queue(name), handle)) == (1, 1, 0)
            with pytest.raises(RuntimeError, match="adrain"):
                drain(client.queue(name), handle)

    asyncio.run(main())


def test_a_snoozing_task_lets_a_later_one_run(cluster: Cluster, name: str) -> None:
    app, paid = App(cluster.endpoints, queue="tasks"), []

    @app.task(queue=f"{name}-payments", delay=DAY)
    async def pay() -> None:
        paid.append(True)

    @app.task(queue=name)
    def ship() -> str:
        if not paid:
            raise Snooze(0.4 * DAY)
        return "shipped"

    with app.client:
        shipping, _ = ship.enqueue(), pay.enqueue()
        assert drain(app) == Drained(completed=2, failed=0, errors=[], remaining=0)
        assert shipping.get(0) == "shipped"


def test_a_queue_needs_a_handler(queue: Queue) -> None:
    with pytest.raises(TypeError, match="handler"):
        drain(queue)
    with pytest.raises(TypeError, match="adrain"):
        drain(queue, asyncio.sleep)


def test_handlers_and_tasks_run_on_the_tests_thread(cluster: Cluster, queue: Queue) -> None:
    app = App(cluster.endpoints, queue="tasks")

    @app.task(queue=queue._inner.name)
    def query() -> None:
        database.execute("select 1")

    with app.client, closing(sqlite3.connect(":memory:")) as database:
        query.enqueue()
        assert counts(drain(app)) == (1, 0, 0)
        queue.put("")
        assert counts(drain(queue, lambda job: query())) == (1, 0, 0)


def test_an_interrupt_in_a_handler_ends_the_drain(queue: Queue) -> None:
    queue.put("", attempts=1)
    # This is what pytest-timeout raises.
    with pytest.raises(pytest.fail.Exception):
        drain(queue, lambda job: pytest.fail("Timeout"))
    with pytest.raises(KeyboardInterrupt):
        drain(queue, lambda job: signal.default_int_handler(signal.SIGINT, None))
    assert counts(drain(queue, print)) == (1, 0, 0)


def test_a_cancelled_drain_leaves_a_stuck_thread(queue: Queue) -> None:
    started, released = threading.Event(), threading.Event()

    def handle(job: Job) -> None:
        started.set()
        released.wait(2 * WAIT)

    async def main() -> None:
        draining = asyncio.create_task(adrain(queue, handle))
        await asyncio.to_thread(started.wait, WAIT)
        draining.cancel()
        await asyncio.wait([draining], timeout=WAIT)
        released.set()
        assert draining.cancelled()

    queue.put("")
    asyncio.run(main())


def test_another_server_is_refused_while_a_test_cluster_is_the_default(
    cluster: Cluster, proxied: Client, queue: Queue, name: str
) -> None:
    queue.put("", delay=DAY)
    with cluster.as_default():
        with pytest.raises(RuntimeError, match="not a running test cluster"):
            drain(proxied.queue(name), print)
        assert drain(queue, print).completed == 1
    assert drain(proxied.queue(name), print).completed == 0
