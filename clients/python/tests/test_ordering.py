import asyncio

import pytest
from harness import WAIT
from test_queues import requests, together
from test_settings import settings_of

import conclave
from conclave import BatchOutcome, BatchProgress, Client, DependencyCycle, InvalidArgument, NewJob
from conclave.testing import Cluster


def test_a_job_is_held_for_a_batch_that_grows(client: Client, name: str) -> None:
    queue = client.queue(name)
    waiter, _ = client.put_jobs([NewJob(name, "last", after=name), NewJob(name, "1", batch=name)])
    assert queue.stats().held == 1
    (first,) = queue.take(2)
    assert first.batch == name
    first.complete(then=[NewJob(name, "2", batch=first.batch, attempts=1)])
    (second,) = queue.take(2)
    second.fail("its only attempt")
    assert client.batch_progress(name) == BatchProgress(
        finished=False,
        total=2,
        done=1,
        cancelled=0,
        waiting=0,
        claimed=0,
        dead=1,
        first_dead=second.number,
        awaited_by=1,
    )
    assert queue.take(wait=0) == []
    queue.cancel(second.number)
    assert [(job.number, job.batch) for job in queue.take(wait=WAIT)] == [(waiter, "")]
    assert client.batch_progress(name).finished


def test_a_job_awaits_several_batches_under_asyncio(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async with conclave.aio.connect(cluster.endpoints) as client:
            queue, batches = client.queue(name), [name + "a", name + "b"]
            for batch in batches:
                await queue.put("part", batch=batch)
            waiter = await queue.put("last", after=iter(batches))
            first, second = await queue.take(3)
            await first.complete()
            progress = await client.batch_progress(second.batch)
            assert (progress.claimed, progress.awaited_by, progress.first_dead) == (1, 1, None)
            assert await queue.take(wait=0) == []
            await second.complete()
            assert (await queue.take(wait=WAIT))[0].number == waiter

    asyncio.run(main())


def test_a_waiter_may_run_although_its_batch_failed(client: Client, name: str) -> None:
    queue, empty = client.queue(name), name + "empty"
    client.put_jobs([NewJob(name, "part", batch=name)] * 6)
    strict = queue.put("strict", after=name)
    lenient = queue.put("lenient", after=[name, empty], allow_empty=True, even_if_failed=True)
    parts = queue.take(8)
    assert [job.awaited for job in parts] == [{}] * 6
    for job in parts[:3]:
        job.complete()
    queue.cancel(parts[3].number)
    for job in parts[4:]:
        job.fail("broken", dead=True)
    (job,) = queue.take(2, wait=WAIT)
    assert (job.number, job.awaited) == (lenient, {name: BatchOutcome(done=3, dead=2, cancelled=1)})
    queue.cancel_matching(batch=name)
    # A job was cancelled before it had run.
    assert queue.redrive_matching(dead_only=True).changed == [strict]
    (job,) = queue.take(wait=WAIT)
    assert (job.number, job.awaited) == (strict, {name: BatchOutcome(done=3, dead=0, cancelled=3)})


def test_a_retrying_job_does_not_block_an_unordered_group(client: Client, name: str) -> None:
    queue = client.queue(name)
    queue.configure(fair=True, unordered=True)
    _, second = client.put_jobs([NewJob(name, "x", group="g")] * 2)
    (first,) = queue.take(2)
    first.fail("later", delay=3600)
    assert queue.take(wait=WAIT)[0].number == second
    queue.configure(unordered=False)
    assert not settings_of(queue).unordered


def test_cycles_and_conflicts_are_rejected(client: Client, name: str) -> None:
    queue = client.queue(name)
    with pytest.raises(DependencyCycle) as raised:
        queue.put("x", batch=name, after=name)
    assert raised.value.metadata["batch"] == name
    with pytest.raises(InvalidArgument):
        queue.put("x", batch=name, key="k")
    with pytest.raises(InvalidArgument):
        queue.configure(halt_on_dead=True, group_concurrency=2)
    with pytest.raises(InvalidArgument):
        queue.configure(halt_on_dead=True, unordered=True)
    with pytest.raises(InvalidArgument):
        queue.put("x", even_if_failed=True)
    assert queue.take(wait=0) == []


def test_a_dead_job_halts_its_group_until_it_is_replaced(client: Client, name: str) -> None:
    queue = client.queue(name)
    queue.configure(halt_on_dead=True)
    credit = queue.put("credit", group="g", key="k")
    queue.put("debit", group="g")
    queue.take()[0].fail("broken", dead=True)
    assert queue.stats().halted_groups == 1 and queue.take(wait=0) == []
    assert queue.put("fixed", group="g", key="k", replace=True) == credit
    assert [job.body for job in queue.take(2, wait=WAIT)] == [b"fixed"]


def test_groups_take_turns_up_to_their_concurrency(client: Client, name: str) -> None:
    queue = client.queue(name)
    queue.configure(fair=True, group_concurrency=2)
    client.put_jobs(NewJob(name, "x", group=group) for group in "aaab")
    assert [job.group for _ in range(4) for job in queue.take(wait=0)] == ["a", "b", "a"]


def test_a_schedule_replaces_and_limits_attempts(client: Client, name: str) -> None:
    queue = client.queue(name)
    number = queue.put("old", key="k", delay=3600)
    queue.schedule(name, "new", every=1, key="k", replace=True, attempts=1)
    (job,) = queue.take(wait=WAIT)
    queue.unschedule(name)
    assert (job.number, job.body) == (number, b"new")


def test_only_small_independent_jobs_share_a_request(client: Client, name: str) -> None:
    put, before = client.queue(name)._inner.put, requests(client)
    alone = [put("x", batch=name), put("x", after=name, allow_empty=True)]
    alone += [put("x", key="k", replace=True)]
    alone += [put("x", key="other"), put("x", group="g")]
    alone += [put(bytes(8001)), put("x", headers={"text": "\N{SNOWMAN}" * 3000})]
    numbers = together(client, [*alone, put("x", attempts=1), put("x", key=None, group=None)])
    assert {type(number) for number in numbers} == {int}
    assert requests(client) == before + len(alone) + 1


def test_default_options_are_no_options(client: Client, name: str) -> None:
    queue = client.queue(name)
    queue.put("x", batch=None, after=[], even_if_failed=False, replace=False, keep_key=0)
    assert [job.batch for job in queue.take(wait=0)] == [""]


def test_an_empty_batch_name_in_after_is_rejected(client: Client, name: str) -> None:
    with pytest.raises(conclave.Error, match="empty"):
        client.queue(name).put("x", after="")
