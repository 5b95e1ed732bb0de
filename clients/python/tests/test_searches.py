"""Finding jobs, and cancelling or redriving the matches."""

import asyncio
import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from harness import WAIT, Proxy, post, response, until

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
    [info] = queue.find(dead_only=True)
    assert info.enqueued_at and info.started_at and info.finished_at
    assert info == (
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
            body_bytes=len(body),
            enqueued_at=info.enqueued_at,
            started_at=info.started_at,
            finished_at=info.finished_at,
        )
    )
    assert found(queue, body_contains="jürgen") == found(queue, error_contains="no such") == [dead]
    assert found(queue, headers={"run": "7"}) == found(queue, batch=name) == [dead]
    assert found(queue, group="g") == [dead, grouped]
    assert found(queue, group="g", body_contains=b"x") == [grouped]
    assert found(queue, key="k") == [keyed]
    assert found(queue) == found(queue, dead_only=False) == [dead, grouped, keyed]


def test_a_search_continues_after_steps_without_a_match(client: Client, name: str) -> None:
    queue = client.queue(name)
    others = put_many(client, NewJob(name, "other"), 2100)
    last = queue.put("last")
    assert found(queue, body_contains="last") == [last]
    assert found(queue, limit=2) == others[:2]
    assert found(queue, limit=1001) == others[:1001]
    with pytest.raises(InvalidArgument):
        queue.find(limit=0)


def test_an_empty_condition_selects_nothing(client: Client, name: str) -> None:
    queue = client.queue(name)
    queue.put("x")
    queue.take()[0].fail("broken", dead=True)
    empty: list[Any] = [
        {it: ""} for it in ("body_contains", "error_contains", "group", "batch", "key")
    ]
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
    assert queue.cancel_matching(body_contains="x") == Matches([claimed, ready], [])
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
        cancelled = queue.cancel_matching(body_contains="match")
        queue.put("other")
        assert [job.body for job in taking.result()] == [b"other"]
    assert cancelled == Matches(matches, [])


def test_a_redrive_tells_which_jobs_it_skipped(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async with conclave.aio.connect(cluster.endpoints) as client:
            queue = client.queue(name)
            first, taken, _ = [await queue.put(it, key=it) for it in ("a1", "a2", "b")]
            for job in await queue.take(3):
                await job.fail("broken", dead=True)
            await queue.put("a2", key="a2", delay=3600)
            assert await queue.redrive_matching(body_contains="a") == Matches([first], [taken])
            assert [(job.number, job.attempt) for job in await queue.take(4)] == [(first, 1)]
            assert [job.body for job in await queue.find(dead_only=True)] == [b"a2", b"b"]

    asyncio.run(main())


def step(*numbers: int, skipped: tuple[int, ...] = (), done: bool = False) -> str:
    result = {"numbers": list(map(str, numbers)), "skipped": list(map(str, skipped)), "done": done}
    return json.dumps({"result": result}) + "\n"


NOT_LEADER = {"code": 14, "reason": "NOT_LEADER", "message": "no", "may_have_applied": False}


@pytest.fixture
def proxy(cluster: Cluster) -> Iterator[Proxy]:
    with Proxy(cluster.endpoints[0]) as proxy:
        proxy.reject |= {b"/v1/queue/cancel_matching", b"/v1/queue/redrive_matching"}
        yield proxy


def test_the_steps_of_a_change_are_merged(proxy: Proxy) -> None:
    steps = step(10, skipped=(11,)), step(), step(9, skipped=(2,), done=True)
    proxy.rejection = response(200, "".join(steps))
    with conclave.connect(proxy.endpoint) as client:
        assert client.queue("q").cancel_matching(body_contains="x") == Matches([9, 10], [2, 11])


@pytest.mark.parametrize(
    "partial",
    [
        b"",
        response(200, step(1)),
        response(200, step(1) + json.dumps({"error": NOT_LEADER}) + "\n"),
        b"HTTP/1.1 200 OK\r\n\r\n" + step(1).encode(),
    ],
    ids=["lost", "ended", "failed", "silent"],
)
def test_a_change_that_may_have_begun_is_not_repeated(proxy: Proxy, partial: bytes) -> None:
    proxy.rejection = partial
    with (
        conclave.connect(proxy.endpoint, timeout=3) as client,
        pytest.raises(conclave.Unavailable) as raised,
    ):
        client.queue("q").redrive_matching(body_contains="x")
    until(lambda: proxy.rejected)
    assert raised.value.may_have_applied and proxy.rejected == 1


def test_a_change_that_has_not_begun_fails_over(
    cluster: Cluster, client: Client, proxy: Proxy, name: str
) -> None:
    number, proxy.rejection = client.queue(name).put("x"), response(503, NOT_LEADER)
    with conclave.connect([proxy.endpoint, *cluster.endpoints], timeout=WAIT) as moving:
        assert moving.queue(name).cancel_matching(body_contains="x") == Matches([number], [])
