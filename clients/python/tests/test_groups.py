"""A rate, a pause and limits for each group."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from harness import WAIT, cli, post
from test_failures import enable_users

import conclave
from conclave import Client, GroupInfo, GroupRate, InvalidArgument, Job, NewJob, Queue, aio
from conclave.testing import Cluster

DAY = 86_400


@pytest.fixture
def queue(client: Client, name: str) -> Queue:
    return client.queue(name)


def group_of(queue: Queue, name: str) -> GroupInfo:
    info = queue.group(name)
    assert info
    return info


def delay_of(endpoint: str, job: Job) -> float:
    [info] = post(endpoint, "/v1/queue/show", number=job.number)["jobs"]
    assert (info["status"], info["attempts"]) == ("DELAYED", 0)
    return int(info["left_ms"]) / 1000


def test_a_group_waits_for_its_rate_until_it_gets_its_own(queue: Queue) -> None:
    queue.configure(group_rate=1, group_rate_period=DAY)
    numbers = [queue.put("", group=group) for group in ("acme", "acme", "acme", "bolt")]
    for job in queue.take(4):
        job.complete()
    assert queue.take(wait=0) == [] and queue.stats().rate_limited_groups == 1
    acme = group_of(queue, "acme")
    assert (acme.waiting, acme.at_rate_limit, acme.rate) == (2, True, None)
    assert acme.effective_rate == GroupRate(1, DAY, 1)
    assert acme.left and acme.left > DAY / 2 and acme.next_age is not None
    assert (status := queue.job(numbers[1]).status()) and status.group_info
    assert status.group_info.at_rate_limit

    queue.limit_group("acme", rate=500, rate_period=2, burst=7, concurrency=2)
    taken = queue.take(wait=WAIT) + queue.take(wait=WAIT)
    assert [job.number for job in taken] == numbers[1:3]
    acme = group_of(queue, "acme")
    assert (acme.claimed, acme.rate, acme.concurrency) == (2, GroupRate(500, 2, 7), 2)
    queue.limit_group("acme", rate=0)
    assert (group_of(queue, "acme").rate, group_of(queue, "acme").concurrency) == (None, 2)


def test_a_paused_group_starts_nothing_until_it_is_resumed(queue: Queue) -> None:
    queue.pause_group("acme")
    queue.pause_group("bolt", DAY)
    queue.pause_group("cask", 0)
    for group in ("acme", "bolt", "cask"):
        queue.put("", group=group)
    assert [job.group for job in queue.take(3)] == ["cask"]
    assert (queue.stats().paused_groups, queue.stats().blocked) == (2, 2)
    acme, bolt, cask = (job.group_info for job in queue.find())
    assert acme and acme.paused and acme.left is None and cask is None
    assert bolt and bolt.left and DAY / 2 < bolt.left <= DAY
    queue.resume_group("acme")
    assert [job.group for job in queue.take(3)] == ["acme"]


def test_groups_are_listed_by_backlog_or_all_by_name(
    client: Client, queue: Queue, name: str
) -> None:
    names = [f"{it:04}" for it in range(1000)]
    client.put_jobs(NewJob(name, "", group=it) for it in names)
    client.put_jobs(NewJob(name, "", group=it) for it in ("0007", "0500", "0500"))
    queue.pause_group("idle")
    assert [(it.name, it.waiting) for it in queue.groups(2)] == [("0500", 3), ("0007", 2)]
    assert [it.name for it in queue.groups(None)] == [*names, "idle"]
    assert [it.name for it in queue.groups(paused_only=True)] == ["idle"]
    assert queue.group("unknown") is None


def test_bad_arguments_change_nothing(queue: Queue) -> None:
    unset: Any = None
    calls: list[Callable[[], object]] = [
        lambda: queue.pause_group(""),
        lambda: queue.pause_group("acme", -1),
        lambda: queue.resume_group(unset),
        lambda: queue.group(""),
        lambda: queue.groups(0),
        lambda: queue.groups(1001),
    ]
    for call in calls:
        with pytest.raises(InvalidArgument):
            call()
    with pytest.raises(TypeError, match="its own group"):
        conclave.Snooze(60, group="acme")  # type: ignore[arg-type]
    assert queue.settings() is None


@pytest.mark.parametrize("rate", [0.5, -1, float("inf")])
def test_a_rate_is_a_whole_number_per_period(queue: Queue, rate: Any) -> None:
    with pytest.raises(InvalidArgument, match=r"use rate=1, rate_period=2"):
        queue.limit_group("acme", rate=rate)
    for option in ("rate", "group_rate"):
        with pytest.raises(InvalidArgument, match=f"use {option}=1, {option}_period=2"):
            queue.configure(**{option: rate})
    assert queue.settings() is None


def test_a_whole_float_is_a_rate(queue: Queue) -> None:
    rate: Any = 300 / 60
    queue.configure(rate=rate)
    assert (settings := queue.settings()) and settings.rate == 5


def test_a_handler_snoozes_its_group(cluster: Cluster, queue: Queue, name: str) -> None:
    async def snooze_once() -> None:
        async def handle(job: aio.Job) -> None:
            job.set_progress("half")
            stop.set()
            raise conclave.Snooze(7 * DAY, group=True)

        stop = asyncio.Event()
        async with aio.connect(cluster.endpoints) as client:
            await client.queue(name).work(handle, stop=stop)

    first, _ = queue.put("", group="acme"), queue.put("", group="acme")
    asyncio.run(asyncio.wait_for(snooze_once(), WAIT))
    acme = group_of(queue, "acme")
    assert acme.paused and acme.left and DAY / 2 < acme.left <= DAY
    queue.resume_group("acme")
    [job] = queue.take(2)
    assert (job.number, job.attempt, job.snoozes, job.progress) == (first, 1, 1, "half")
    job.snooze(600, group=True)
    assert group_of(queue, "acme").paused


def test_without_permission_only_the_job_is_snoozed(caplog: pytest.LogCaptureFixture) -> None:
    with Cluster() as cluster:
        enable_users(cluster)
        cli(cluster, "user", "grant", "ann", "root", "--user=root:secret")
        with cluster.connect(user="ann:secret") as ann, cluster.connect(user="root:secret") as root:
            ann.queue("hooks").put("", group="acme")
            [job] = ann.queue("hooks").take()
            cli(cluster, "user", "revoke", "ann", "root", "--user=root:secret")
            job.snooze(7 * DAY, group=True)
            [found] = root.queue("hooks").find()
            assert (found.status, found.attempts, found.group_info) == ("delayed", 0, None)
            cli(cluster, "auth", "disable", "--user=root:secret")
            assert DAY / 2 < delay_of(cluster.endpoints[0], job) <= DAY
    assert caplog.text.count("snoozing a job without its group") == 1
