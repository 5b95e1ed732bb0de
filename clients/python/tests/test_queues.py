import asyncio
import threading
from collections.abc import Awaitable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Any, cast

import pytest
from harness import WAIT, Proxy, free_port, server, working

import conclave
from conclave import ClaimLost, Client, Job, JobFailed, NewJob, QueueFull, WaitTimeout
from conclave.testing import Cluster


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


def test_a_job_without_space_makes_way_and_keeps_its_attempt(
    cluster: Cluster,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr("conclave._jobs.SPACE_WAIT", 1.0)
    port = free_port()

    def handle(job: Job) -> None:
        job.complete(then=[NewJob("q", bytes(20_000))] * 2 if job.body == b"fan" else [])

    with (
        server(cluster.binary, tmp_path, port, "--quota-backend-bytes=1048576"),
        conclave.connect([f"127.0.0.1:{port}"]) as client,
    ):
        queue = client.queue("q")
        queue.configure(attempts=1)
        first = queue.put("fan", keep_result=600)
        with suppress(QueueFull):
            while True:
                queue.put(bytes(20_000))
        with working(queue, handle):
            assert queue.result(first, wait=WAIT) == b""
    assert "is waiting for space" in caplog.text
    assert "attempt 1> failed" not in caplog.text


def test_a_handler_learns_of_cancellation(client: Client, name: str) -> None:
    queue, started, seen = client.queue(name), threading.Event(), []

    def handle(job: Job) -> None:
        started.set()
        seen.append(job.wait_cancelled(WAIT))

    number = queue.put("x")
    with working(queue, handle):
        assert started.wait(WAIT)
        assert queue.cancel(number)
    assert seen == [True]


def test_cancelling_a_job_that_is_done_keeps_its_key_and_result(client: Client, name: str) -> None:
    queue = client.queue(name)
    number = queue.put("pay", key="k", keep_key=600, keep_result=600)
    queue.take()[0].complete("paid")
    assert not queue.cancel(number)
    assert queue.submit("pay", key="k") == (number, True)
    assert queue.result(number, wait=0) == b"paid"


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


def test_a_job_that_comes_straight_back_keeps_its_new_claim(client: Client, name: str) -> None:
    queue, timeout = client.queue(name), 3
    queue.configure(backoff=0.001)
    number = queue.put("x")
    (old,) = queue.take(timeout=0.01)
    (new,) = queue.take(wait=WAIT, timeout=timeout)
    assert old.wait_cancelled(WAIT)
    with pytest.raises(ClaimLost):
        old.complete()
    for _ in range(15):
        new.extend(timeout)
        assert not new.wait_cancelled(timeout / 10)
    # The end of the old claim has not stopped the watching of the new one.
    assert queue.cancel(number)
    assert new.wait_cancelled(WAIT)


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


def together(client: Client, calls: Iterable[Awaitable[object]]) -> list[Any]:
    """Starts the calls in one turn of the client's loop, and returns their results or errors."""

    async def gather() -> list[Any]:
        return await asyncio.gather(*calls, return_exceptions=True)

    return client._inner._engine.block(gather())


def requests(client: Client) -> int:
    return client.session()._inner._state.requests.last


def test_concurrent_calls_share_requests_and_apply_once(cluster: Cluster, name: str) -> None:
    with Proxy(cluster.endpoints[0]) as proxy, conclave.connect(proxy.endpoint) as client:
        queue, before = client.queue(name), requests(client)
        proxy.lose |= {b"/v1/queue/put", b"/v1/queue/finish"}
        numbers = together(client, (queue._inner.put(str(n), keep_result=600) for n in range(50)))
        jobs = queue.take(100)
        assert together(client, (job._inner.complete(job.body) for job in jobs)) == [None] * 50
        assert requests(client) == before + 3 and not proxy.lose
        assert [int(queue.result(number)) for number in numbers] == list(range(50))


def test_a_rejected_put_does_not_fail_its_batch(client: Client, name: str) -> None:
    queue = client.queue(name)._inner
    client.queue(name).configure(max_jobs=3)
    client.session()
    first, again = together(client, [queue.put("x", key="k"), queue.put("y", key="k")])
    assert isinstance(first, int) and first == again
    good, bad = together(client, [queue.put("x"), queue.put("x", delay=1, due=datetime.now())])
    assert isinstance(good, int) and isinstance(bad, conclave.InvalidArgument)
    ends = together(client, [queue.put("x"), queue.put("x")])
    assert {type(end) for end in ends} == {int, QueueFull}


def test_a_batch_of_puts_that_may_have_applied_is_not_repeated(cluster: Cluster, name: str) -> None:
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        ThreadPoolExecutor() as threads,
        conclave.connect(proxy.endpoint) as client,
    ):
        queue, before = client.queue(name), requests(client)
        proxy.hold.add(b"/v1/queue/put")
        putting = threads.submit(together, client, [queue._inner.put("x") for _ in range(2)])
        assert proxy.holding.wait(WAIT)
        proxy.reject.add(b"/v1/queue/put")
        proxy.rejection = b"HTTP/1.1 400 Bad\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
        proxy.cut = True
        proxy.resume.set()
        assert all(error.may_have_applied for error in putting.result(WAIT))
        assert requests(client) == before + 1


def test_a_rejected_retry_does_not_fail_its_batch(cluster: Cluster, name: str) -> None:
    with Proxy(cluster.endpoints[0]) as proxy, conclave.connect(proxy.endpoint) as client:
        queue = client.queue(name)._inner
        client.session()
        proxy.lose.add(b"/v1/queue/put")
        good, bad = together(client, [queue.put("x"), queue.put("x", delay=1, due=datetime.now())])
        assert isinstance(good, int) and isinstance(bad, conclave.InvalidArgument)


def test_a_put_that_is_cancelled_before_it_is_sent_is_dropped(cluster: Cluster, name: str) -> None:
    async def time_out() -> None:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(queue._inner.put("dropped"), 0.05)

    with (
        Proxy(cluster.endpoints[0]) as proxy,
        ThreadPoolExecutor() as threads,
        conclave.connect(proxy.endpoint) as client,
    ):
        queue = client.queue(name)
        proxy.hold.add(b"/v1/queue/put")
        first = threads.submit(queue.put, "first")
        assert proxy.holding.wait(WAIT)
        assert together(client, [time_out()]) == [None]
        proxy.resume.set()
        first.result(WAIT)
        queue.put("last")
        assert [job.body for job in queue.take(3)] == [b"first", b"last"]


def test_one_of_two_completions_of_a_job_succeeds(client: Client, name: str) -> None:
    client.queue(name).put("x")
    job = client.queue(name).take()[0]._inner
    ends = together(client, [job.complete(), job.complete()])
    assert {type(end) for end in ends} == {ClaimLost, type(None)}


def test_a_failed_completion_does_not_fail_others(client: Client, name: str) -> None:
    queue = client.queue(name)
    client.put_jobs([NewJob(name, "x")] * 4)
    stale, chained, guarded, innocent = (job._inner for job in queue.take(4))
    queue.cancel(stale.number)
    calls = [
        stale.complete(),
        chained.complete(then=[NewJob("", "x")]),
        guarded.complete(guard=conclave.Guard(name, 1)),
        innocent.complete(),
    ]
    kinds = [type(end) for end in together(client, calls)]
    assert kinds == [ClaimLost, conclave.InvalidArgument, conclave.LockLost, type(None)]
    assert queue.stats().claimed == 2


@pytest.mark.parametrize(("count", "size"), [(30, 65_536), (300, 6000)])
def test_batches_drop_no_result(client: Client, name: str, count: int, size: int) -> None:
    queue = client.queue(name)
    numbers = client.put_jobs([NewJob(name, "x", keep_result=600)] * count)
    together(client, [job._inner.complete(bytes(size)) for job in queue.take(count)])
    assert {len(queue.result(number, wait=0)) for number in numbers} == {size}


def test_a_cancelled_put_does_not_disturb_its_batch(client: Client, name: str) -> None:
    async def cancel_the_first() -> int:
        first, second = (asyncio.create_task(queue._inner.put(it)) for it in "ab")
        await asyncio.sleep(0)
        first.cancel()
        return await second

    queue = client.queue(name)
    client.session()
    (number,) = together(client, [cancel_the_first()])
    assert {job.body: job.number for job in queue.take(2)}[b"b"] == number


def test_an_item_that_cannot_be_encoded_fails_alone(client: Client, name: str) -> None:
    queue, headers = client.queue(name)._inner, cast(Any, {"a": b"not text"})
    client.session()
    ends = together(client, [queue.put("x", headers=headers), queue.put("x")])
    assert [type(end) for end in ends] == [TypeError, int]
