"""Looks up jobs by their numbers, and searches the finished ones."""

import asyncio
from dataclasses import astuple
from datetime import UTC, datetime, timedelta

import pytest
from harness import WAIT, cli, post

from conclave import (
    Client,
    InvalidArgument,
    JobFailed,
    JobRef,
    JobStatus,
    NewJob,
    WaitTimeout,
    aio,
)
from conclave.testing import Cluster


def status_of(ref: JobRef) -> JobStatus:
    status = ref.status()
    assert status
    return status


def test_a_status_follows_the_job(client: Client, name: str) -> None:
    queue = client.queue(name)
    ref = queue.job(queue.put("x", group="ann", key="k", keep_result=600))
    ready = status_of(ref)
    assert (ready.number, ready.status, ready.group, ready.key) == (ref.number, "ready", "ann", "k")
    assert (ready.progress, ready.started_at, ready.finished_at) == (None, None, None)
    assert ready.enqueued_at and abs(ready.enqueued_at - datetime.now(UTC)) < timedelta(hours=1)

    queue.take()[0].snooze(0.001)
    [job] = queue.take(wait=WAIT)
    assert (job.snoozes, job.enqueued_at) == (1, ready.enqueued_at)
    job.set_progress([1])
    job.fail("no disk", delay=0)
    [job] = queue.take(wait=WAIT)
    it = status_of(ref)
    assert (it.status, it.attempts, it.snoozes) == ("claimed", 2, 1)
    assert (it.error, it.progress) == ("no disk", [1])
    [found] = queue.find()
    assert (found.progress, found.snoozes, found.started_at) == ([1], 1, it.started_at)
    assert found.worker.rpartition("/")[2].isdecimal()
    with pytest.raises(WaitTimeout):
        ref.result(wait=0.05)

    job.complete("result")
    it = status_of(ref)
    assert (it.status, it.group, it.key, it.snoozes, it.progress) == ("done", "ann", "k", 1, None)
    assert it.started_at and it.finished_at and ready.enqueued_at <= it.started_at <= it.finished_at
    assert ref.result() == b"result" and not ref.cancel()
    # Programs add these up, or export each as a gauge.
    assert sum(astuple(queue.stats())) == 0


def test_a_finished_job_is_gone_unless_it_is_kept(client: Client, name: str) -> None:
    queue = client.queue(name)
    plain = queue.job(queue.put("x"))
    assert plain.cancel() and plain.status() is None and not plain.cancel()
    kept = queue.job(queue.put("x", keep_result=600))
    assert kept.cancel() and status_of(kept).status == "cancelled"
    with pytest.raises(JobFailed, match="was cancelled"):
        kept.result()


def test_any_other_number_looks_like_a_job_that_is_gone(client: Client, name: str) -> None:
    queue, billing = client.queue(name), client.queue(f"{name}-billing")
    queue.put("x")
    done, waiting = (billing.put("x", keep_result=600) for _ in range(2))
    billing.take()[0].complete("secret")
    for number in (done, waiting, 0, -1, 2**63, 2**64):
        ref = queue.job(number)
        assert ref.status() is None and not ref.cancel()
        with pytest.raises(JobFailed, match="does not exist") as failed:
            ref.result(wait=WAIT)
        assert failed.value.reason == "NOT_FOUND"
    with pytest.raises(TypeError):
        queue.job("7")  # type: ignore[arg-type]
    assert billing.result(done) == b"secret" and billing.cancel(waiting)


def test_a_job_that_the_user_may_not_read_is_gone() -> None:
    with Cluster() as cluster:
        with cluster.connect() as client:
            number = client.queue("billing").put("x")
        for user in ("root", "ann"):
            post(cluster.endpoints[0], "/v3/auth/user/add", name=user, password="secret")
        cli(cluster, "user", "grant", "root", "root")
        cli(cluster, "auth", "enable")
        with cluster.connect(user="ann:secret") as ann, cluster.connect(user="root:secret") as root:
            assert ann.queue("billing").job(number).status() is None
            assert not ann.queue("billing").job(number).cancel()
            assert root.queue("billing").job(number).cancel()


def test_under_asyncio(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client:
            queue = client.queue(name)
            ref = queue.job(await queue.put("x", keep_result=600))
            assert (status := await ref.status()) and status.status == "ready"
            assert not await client.queue("other").job(ref.number).cancel()
            waiting = asyncio.create_task(ref.result(wait=WAIT))
            await (await queue.take())[0].complete("result")
            assert await waiting == b"result"

    asyncio.run(main())


def test_finished_jobs_are_found_newest_first(client: Client, name: str) -> None:
    queue, body = client.queue(name), "x" + "é" * 100
    first = queue.put(body, group="ann", key="k", keep_result=600)
    second = queue.put("second", group="bob", keep_result=600)
    queue.put("unfinished", keep_result=600)
    queue.job(second).cancel()
    queue.take()[0].complete()
    done, cancelled = queue.find(finished=True)
    assert (done.number, done.status, cancelled.status) == (first, "done", "cancelled")
    assert (done.body, done.body_bytes) == (body.encode()[:100], 201) and done.finished_at
    assert queue.find(finished=True, limit=1) == queue.find(finished=True, key="k") == [done]
    assert queue.find(finished=True, group="bob", body_contains="SEC") == [cancelled]
    with pytest.raises(InvalidArgument):
        queue.find(finished=True, error_contains="x")
    with pytest.raises(TypeError, match="finished"):
        queue.cancel_matching(finished=True, group="ann")  # type: ignore[call-arg]


def test_a_search_of_finished_jobs_takes_several_steps(client: Client, name: str) -> None:
    queue, numbers = client.queue(name), []
    for _ in range(2):
        numbers += client.put_jobs([NewJob(name, "x", keep_result=600)] * 600)
    queue.cancel_matching(body_contains="x")
    assert sorted(it.number for it in queue.find(finished=True)) == numbers
