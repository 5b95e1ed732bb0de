"""Finding jobs, and cancelling or redriving the matches."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from harness import WAIT, Proxy, post, rejection, until

import conclave
from conclave import Client, InvalidArgument, JobInfo, Matches, NewJob, Queue
from conclave.testing import Cluster


def found(queue: Queue, **conditions: Any) -> list[int]:
    return [job.number for job in queue.find(**conditions)]


def put_many(client: Client, job: NewJob, count: int) -> list[int]:
    parts = ([job] * min(count - start, 1000) for start in range(0, count, 1000))
    return [number for part in parts for number in client.put_jobs(part)]


def test_each_condition_selects_its_jobs(client: Client, name: str) -> None:
    queue, body = client.queue(name), json.dumps({"to": "Jürgen"})
    dead = queue.put(body, headers={"run": "7"}, priority=3, group="g", batch=name)
    queue.take()[0].fail("No such user", dead=True)
    grouped, keyed = queue.put("x", group="g"), queue.put("x", group="gg", key="k")
    assert queue.find(dead_only=True) == [
        JobInfo(
            number=dead,
            status="dead",
            attempts=1,
            error="No such user",
            body=body.encode(),
            headers={"run": "7"},
            priority=3,
            group="g",
            batch=name,
            key="",
        )
    ]
    assert found(queue, body="jürgen") == found(queue, error="no such") == [dead]
    assert found(queue, headers={"run": "7"}) == found(queue, batch=name) == [dead]
    assert found(queue, group="g") == [dead, grouped]
    assert found(queue, group="g", body=b"x") == [grouped]
    assert found(queue, key="k") == [keyed]
    assert found(queue) == found(queue, dead_only=False) == [dead, grouped, keyed]


def test_a_search_continues_after_steps_without_a_match(client: Client, name: str) -> None:
    queue = client.queue(name)
    others = put_many(client, NewJob(name, "other"), 2100)
    last = queue.put("last")
    assert found(queue, body="last") == [last]
    assert found(queue, limit=2) == others[:2]
    assert found(queue, limit=1001) == others[:1001]
    with pytest.raises(InvalidArgument):
        queue.find(limit=0)


def test_an_empty_condition_selects_nothing(client: Client, name: str) -> None:
    queue = client.queue(name)
    queue.put("x")
    queue.take()[0].fail("broken", dead=True)
    empty: list[Any] = [{it: ""} for it in ("body", "error", "group", "batch", "key")]
    empty += [{}, {"dead_only": False}, {"headers": {}}, {"group": None, "dead_only": True}]
    misspelt: Any = {"grop": "g", "dead_only": True}
    for change in (queue.cancel_matching, queue.redrive_matching):
        for conditions in empty:
            with pytest.raises(InvalidArgument):
                change(**conditions)
        with pytest.raises(TypeError, match="grop"):
            change(**misspelt)
    assert queue.stats().dead == 1


def test_cancelling_spares_finished_jobs_and_others(client: Client, name: str) -> None:
    queue = client.queue(name)
    done, cancelled, claimed, ready = (
        queue.put("x", key=key, keep_key=600, keep_result=600) for key in "abcd"
    )
    queue.take()[0].complete("kept")
    queue.cancel(cancelled)
    (running,) = queue.take()
    other = queue.put("y")
    statuses = [job.status for job in queue.find()]
    assert statuses == ["done", "claimed", "ready", "ready"]
    assert queue.cancel_matching(body="x") == Matches([claimed, ready], [])
    assert running.wait_cancelled(WAIT) and queue.result(done) == b"kept"
    assert [job.number for job in queue.take(5)] == [other]


@pytest.mark.parametrize("count", [3, 2100])
def test_no_match_starts_because_its_blocker_is_cancelled(
    cluster: Cluster, client: Client, name: str, count: int
) -> None:
    def is_waiting() -> bool:
        [info] = post(cluster.endpoints[0], "/v1/queue/list", queue=name)["queues"]
        return bool(int(info["waiting"]))

    queue, early, late = client.queue(name), name + "early", name + "late"
    queue.configure(halt_on_dead=True)
    # Blockers are both older and newer than the jobs that they hold, so no order by age is safe.
    opener = queue.put("opener", batch=late, delay=3600)
    matches = [queue.put("match", after=late), queue.put("match", batch=early, delay=3600)]
    matches += put_many(client, NewJob(name, "match", group="g"), count)
    matches += [queue.put("match", after=early), queue.put("match", batch=late, delay=3600)]
    queue.cancel(opener)
    queue.take()[0].fail("halts its group", dead=True)
    with ThreadPoolExecutor() as threads:
        taking = threads.submit(queue.take, wait=WAIT)
        until(is_waiting)
        cancelled = queue.cancel_matching(body="match")
        queue.put("other")
        assert [job.body for job in taking.result()] == [b"other"]
    assert cancelled == Matches(matches, [])


def test_a_job_that_is_redriven_after_a_search_for_dead_ones_is_spared(
    cluster: Cluster, client: Client, name: str
) -> None:
    queue = client.queue(name)
    revived, dead = queue.put("revived"), queue.put("dead")
    for job in queue.take(2):
        job.fail("broken", dead=True)
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        ThreadPoolExecutor() as threads,
        conclave.connect(proxy.endpoint) as slow,
    ):
        proxy.hold.add(b"/v1/queue/find")
        cancelling = threads.submit(slow.queue(name).cancel_matching, dead_only=True)
        assert proxy.holding.wait(WAIT)
        queue.redrive_matching(body="revived")
        proxy.resume.set()
        assert cancelling.result(WAIT) == Matches([dead], [revived])


def test_a_redrive_spares_a_job_that_is_no_longer_dead(
    cluster: Cluster, client: Client, name: str
) -> None:
    queue = client.queue(name)
    number = queue.put("x")
    queue.take()[0].fail("broken", dead=True)
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        ThreadPoolExecutor() as threads,
        conclave.connect(proxy.endpoint) as slow,
    ):
        proxy.hold.add(b"/v1/queue/find")
        redriving = threads.submit(slow.queue(name).redrive_matching, dead_only=True)
        assert proxy.holding.wait(WAIT)
        queue.redrive_matching(dead_only=True)
        queue.take()[0].snooze(3600)
        proxy.resume.set()
        assert redriving.result(WAIT) == Matches([], [number])
    assert queue.stats().ready == 0


def test_dead_jobs_are_redriven_and_deleted_through_an_old_member(
    cluster: Cluster, client: Client, name: str
) -> None:
    queue = client.queue(name)
    redriven, deleted = queue.put("redriven"), queue.put("deleted")
    for job in queue.take(2):
        job.fail("broken", dead=True)
    with Proxy(cluster.endpoints[0]) as proxy, conclave.connect(proxy.endpoint) as old:
        proxy.reject.add(b"/v1/queue/cancel")
        proxy.reject_text |= {b'{"numbers": [%d], "dead_only"' % it for it in (redriven, deleted)}
        message = "invalid request: unrecognized field name 'dead_only' at line 1 column 29"
        proxy.rejection = rejection(400, 3, "INVALID_ARGUMENT", message)
        assert old.queue(name).redrive_matching(body="redriven") == Matches([redriven], [])
        assert old.queue(name).cancel_matching(dead_only=True) == Matches([deleted], [])
        assert proxy.rejected == 2


def test_a_redrive_tells_which_jobs_it_skipped(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async with conclave.aio.connect(cluster.endpoints) as client:
            queue = client.queue(name)
            first, taken, _ = [await queue.put(it, key=it) for it in ("a1", "a2", "b")]
            for job in await queue.take(3):
                await job.fail("broken", dead=True)
            await queue.put("a2", key="a2", delay=3600)
            assert await queue.redrive_matching(body="a") == Matches([first], [taken])
            assert [(job.number, job.attempt) for job in await queue.take(4)] == [(first, 1)]
            assert [job.body for job in await queue.find(dead_only=True)] == [b"a2", b"b"]

    asyncio.run(main())


def test_an_error_after_the_first_step_may_have_applied(
    cluster: Cluster, client: Client, name: str
) -> None:
    queue = client.queue(name)
    numbers = put_many(client, NewJob(name, "x"), 1001)
    for _ in range(2):
        jobs = post(cluster.endpoints[0], "/v1/queue/take", queue=name, max=1000)["jobs"]
        claims = [{"number": job["number"], "token": job["token"]} for job in jobs]
        nacks = [{"claim": claim, "dead": True} for claim in claims]
        post(cluster.endpoints[0], "/v1/queue/finish", nacks=nacks)
    with Proxy(cluster.endpoints[0]) as proxy, conclave.connect(proxy.endpoint) as failing:
        proxy.reject_text.add(b"[%d]" % numbers[-1])
        proxy.rejection = rejection(403, 7, "PERMISSION_DENIED")
        with pytest.raises(conclave.PermissionDenied) as raised:
            failing.queue(name).redrive_matching(dead_only=True)
    assert raised.value.may_have_applied
    assert queue.redrive_matching(dead_only=True) == Matches(numbers[-1:], [])


def test_an_old_member_changes_nothing_that_it_cannot_select_or_rank(
    cluster: Cluster, client: Client, name: str
) -> None:
    put_many(client, NewJob(name, "many", group="g"), 1001)
    single = client.queue(name).put("single")
    with Proxy(cluster.endpoints[0]) as proxy, conclave.connect(proxy.endpoint) as old:
        queue = old.queue(name)
        proxy.reject_text |= {b'"group"', b'"batch"', b'"key"', b'"dead_only"'}
        message = "invalid request: unrecognized field name 'group' at line 1 column 69"
        proxy.rejection = rejection(400, 3, "INVALID_ARGUMENT", message)
        with pytest.raises(conclave.Error, match="finish the upgrade"):
            queue.cancel_matching(group="g")
        proxy.reject.add(b"/v1/queue/rank")
        proxy.rejection = rejection(404, 12, "UNKNOWN_METHOD")
        with pytest.raises(conclave.Error, match="finish the upgrade"):
            queue.cancel_matching(body="many")
        assert queue.cancel_matching(body="single", dead_only=False) == Matches([single], [])
        assert len(queue.find()) == 1001
