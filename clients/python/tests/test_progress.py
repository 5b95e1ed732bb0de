"""Progress, and what else a handler knows about its job."""

import asyncio
import threading
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from harness import WAIT, Proxy, free_port, post, rejection, server, until

import conclave
from conclave import Client, InvalidArgument, Job, NewJob, Queue, Snooze, aio
from conclave._transport import Body, Transport
from conclave._wire import Json
from conclave.testing import Cluster, drain

FINISH = b"/v1/queue/finish"


def saved(queue: Queue, number: int) -> Any:
    status = queue.job(number).status()
    assert status
    return status.progress


@pytest.fixture
def reports(monkeypatch: pytest.MonkeyPatch) -> list[Json]:
    """The requests that carry reports or progress."""
    call, sent = Transport.call, []

    async def record(self: Transport, path: str, body: Body, **options: Any) -> Json:
        if path == FINISH.decode():
            sent.append(body() if callable(body) else body)
        return await call(self, path, body, **options)

    monkeypatch.setattr(Transport, "call", record)
    return sent


@pytest.fixture
def only_reports_save(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("conclave._progress.SAVE_AFTER", 3600)


def test_many_updates_make_a_few_requests(client: Client, name: str, reports: list[Json]) -> None:
    queue = client.queue(name)
    client.put_jobs([NewJob(name, "x")] * 10)
    jobs = queue.take(10)
    for done in range(1, 1001):
        for job in jobs:
            job.set_progress({"done": done})
    until(lambda: [it.progress for it in queue.find()] == [{"done": 1000}] * 10)
    assert len(reports) <= 5

    reports.clear()
    jobs[0].set_progress("later")
    until(lambda: saved(queue, jobs[0].number) == "later")
    jobs[0].complete()
    assert [len(it.get("progress", ())) for it in reports] == [1, 0]


@pytest.mark.parametrize("value", [1, "é" * 511], ids=["small", "large"])
def test_requests_stay_within_the_limits(
    client: Client, name: str, reports: list[Json], value: object
) -> None:
    queue, jobs = client.queue(name), []
    for _ in range(2):
        client.put_jobs([NewJob(name, "x")] * 550)
        jobs += queue.take(550)
    for job in jobs:
        job.set_progress(value)
    until(lambda: all(saved(queue, it.number) == value for it in (jobs[0], jobs[-1])))
    until(lambda: [it.progress for it in queue.find()] == [value] * 1100)
    assert all(len(ascii(it)) < 2**20 for it in reports)


def test_the_setter_checks_and_copies_the_value(client: Client, name: str) -> None:
    client.queue(name).put("x")
    [job] = client.queue(name).take()
    assert job.progress is None
    job.set_progress(rows := [2**70])
    rows.append(2)
    endless: list[object] = []
    endless.append(endless)
    for value in ("é" * 512, float("nan"), "\ud800", endless):
        with pytest.raises(InvalidArgument, match="the progress"):
            job.set_progress(value)
    with pytest.raises(TypeError):
        job.set_progress(object())
    assert job.progress == [2**70]
    job.snooze()
    [job] = client.queue(name).take()
    assert job.progress == [2**70]
    job.set_progress(None)
    job.snooze()
    assert client.queue(name).take()[0].progress is None


@pytest.mark.usefixtures("only_reports_save")
def test_the_next_attempt_resumes_after_a_failure_or_a_snooze(client: Client, name: str) -> None:
    queue, seen = client.queue(name), []

    def handle(job: Job) -> None:
        seen.append((job.progress, job.attempt, job.snoozes, job.last_attempt))
        job.set_progress(len(seen))
        if len(seen) <= 3:
            raise Snooze(timedelta(seconds=[600, -5, 0][len(seen) - 1]))
        raise OSError

    number = queue.put("x", attempts=2)
    drained = drain(queue, handle)
    assert seen == [
        (None, 1, 0, False),
        (1, 1, 1, False),
        (2, 1, 2, False),
        (3, 1, 2, False),
        (4, 2, 2, True),
    ]
    assert (drained.failed, len(drained.errors), saved(queue, number)) == (2, 2, 5)


@pytest.mark.usefixtures("only_reports_save")
def test_a_stop_saves_a_value_that_was_set_after_it(client: Client, name: str) -> None:
    queue, stop = client.queue(name), threading.Event()

    def handle(job: Job) -> None:
        stop.set()
        until(lambda: job.stop_reason)
        job.set_progress(job.stop_reason)

    queue.put("x")
    queue.work(handle, stop=stop, stop_timeout=0.01)
    [job] = queue.take(wait=WAIT)
    assert (job.progress, job.attempt) == ("shutdown", 1)


@pytest.mark.usefixtures("only_reports_save")
def test_an_async_handler_that_returns_at_a_shutdown_keeps_its_job(
    cluster: Cluster, name: str
) -> None:
    async def main() -> None:
        started = asyncio.Event()

        async def handle(job: aio.Job) -> None:
            if job.body == b"snoozes":
                raise Snooze(600)
            started.set()
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(WAIT)
            job.set_progress(job.stop_reason)

        async with aio.connect(cluster.endpoints) as client:
            queue = client.queue(name)
            await client.put_jobs([NewJob(name, "snoozes"), NewJob(name, "waits")])
            worker = asyncio.create_task(queue.work(handle))
            await asyncio.wait_for(started.wait(), WAIT)
            worker.cancel()
            await asyncio.wait([worker], timeout=WAIT)
            found = [(it.status, it.attempts, it.progress) for it in await queue.find()]
            assert found == [("delayed", 0, None), ("ready", 0, "shutdown")]

    asyncio.run(main())


def test_the_first_stop_reason_stays(cluster: Cluster, other: Client, name: str) -> None:
    # Until the session's stream of events has begun, an end has no cause.
    other.queue(name).put("x")
    [first] = other.queue(name).take()
    assert other.queue(name).job(first.number).cancel() and first.wait_cancelled(WAIT)

    other.put_jobs([NewJob(name, "x"), NewJob(name, "x", attempt_timeout=0.1), NewJob(name, "x")])
    jobs = cancelled, late, last = other.queue(name).take(3)
    other.queue(name).job(cancelled.number).cancel()
    assert cancelled.wait_cancelled(WAIT) and late.wait_cancelled(WAIT)
    assert last.stop_reason is None
    post(cluster.endpoints[0], "/v3/lease/revoke", ID=other.session().id)
    assert last.wait_cancelled(WAIT)
    assert [job.stop_reason for job in jobs] == ["cancelled", "timed_out", "lost"]


def test_the_reason_is_lost_if_its_event_was_missed(proxy: Proxy, name: str) -> None:
    proxy.reject.add(b"/v1/session/watch")
    proxy.rejection_delay = WAIT
    with conclave.connect(proxy.endpoint, ttl=9) as client:
        client.queue(name).put("x")
        [job] = client.queue(name).take()
        client.queue(name).job(job.number).cancel()
        assert job.wait_cancelled(WAIT) and job.stop_reason == "lost"


def test_a_report_overtakes_a_request_in_flight(
    proxy: Proxy, proxied: Client, client: Client, name: str
) -> None:
    queue = client.queue(name)
    client.put_jobs([NewJob(name, "x")] * 2)
    failing, going_on = proxied.queue(name).take(2)
    # Only the request without a report is cut off, and the client repeats it.
    proxy.reject_text.add(b'{"progress"')
    failing.set_progress("in flight")
    going_on.set_progress("first")
    until(lambda: proxy.rejected)
    failing.fail("no", delay=600)
    assert [it.progress for it in queue.find()] == ["in flight", None]
    going_on.set_progress("second")
    proxy.reject_text.clear()
    until(lambda: saved(queue, going_on.number) == "second")
    assert (failing.stop_reason, going_on.stop_reason) == (None, None)


def test_a_refused_request_is_repeated_and_logged_once(
    proxy: Proxy, proxied: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    queue = proxied.queue(name)
    number = queue.put("x")
    [job] = queue.take()
    proxy.reject.add(FINISH)
    proxy.rejection = rejection(403, 7, "PERMISSION_DENIED")
    job.set_progress(1)
    until(lambda: proxy.rejected >= 2)
    proxy.reject.clear()
    until(lambda: saved(queue, number) == 1)
    assert caplog.text.count("failed to save progress") == 1


def test_without_space_jobs_keep_their_older_values(
    cluster: Cluster, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    port = free_port()
    with (
        server(cluster.binary, tmp_path, port, f"--quota-backend-bytes={2 * 2**20}"),
        conclave.connect(f"127.0.0.1:{port}") as client,
    ):
        queue = client.queue("exports")
        client.put_jobs([NewJob("exports", "x")] * 1000)
        jobs = queue.take(1000)
        for job in jobs:
            job.set_progress("x" * 1000)
        until(lambda: "no space for progress" in caplog.text)
        jobs[0].fail("no", delay=600)
        assert {it.progress for it in queue.find()} == {None, "x" * 1000}
    assert caplog.text.count("no space for progress") == 1
