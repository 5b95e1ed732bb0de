"""Times as `timedelta`s, files as paths, and wrong arguments."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context, copy_context
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from harness import WAIT, post

import conclave
from conclave import Client, DeadlineExceeded, InvalidArgument, WaitTimeout, aio
from conclave.testing import Cluster

BRIEF, LONG, HOUR = timedelta(milliseconds=20), timedelta(seconds=WAIT), timedelta(hours=1)


def test_job_options_take_timedeltas(cluster: Cluster, client: Client, name: str) -> None:
    queue, odd = client.queue(name), timedelta(milliseconds=2007)
    number = queue.put(
        "x", key="k", delay=HOUR, keep_key=HOUR, keep_result=odd, attempt_timeout=HOUR
    )
    [shown] = post(cluster.endpoints[0], "/v1/queue/show", number=number)["jobs"]
    assert shown["status"] == "DELAYED"
    assert (shown["job"]["result_kept_ms"], shown["job"]["attempt_timeout_ms"]) == (
        "2007",
        "3600000",
    )
    first, second, _ = queue.schedule(name, "x", every=HOUR)
    queue.unschedule(name)
    assert second - first == HOUR


def test_claims_and_workers_take_timedeltas(client: Client, name: str) -> None:
    queue, stop = client.queue(name), threading.Event()
    assert queue.take(wait=BRIEF) == []
    number = queue.put("x", keep_result=HOUR)
    [job] = queue.take(wait=LONG, timeout=HOUR)
    assert not job.wait_cancelled(BRIEF)
    job.extend(HOUR)
    job.snooze(BRIEF)
    queue.take(wait=LONG)[0].fail("no", delay=BRIEF)
    with pytest.raises(WaitTimeout):
        queue.result(number, wait=BRIEF)
    queue.work(lambda _: stop.set(), stop=stop, stop_timeout=LONG)
    assert queue.result(number, wait=LONG) == b""


def test_waits_take_timedeltas(client: Client, name: str) -> None:
    with client.lock(name, lock_delay=BRIEF) as grant, client.keys.watch(name * 2) as events:
        assert grant.wait_lost(BRIEF) is client.session().wait_lost(BRIEF) is None
        for wait in (
            client.lock(name, wait=BRIEF).acquire,
            lambda: client.counter(f"{name}-counter").wait(1, wait=BRIEF),
            lambda: client.barrier(f"{name}-barrier", 2).wait(wait=BRIEF),
            lambda: events.next(BRIEF),
        ):
            with pytest.raises(WaitTimeout):
                wait()
        with pytest.raises(DeadlineExceeded), conclave.deadline(BRIEF):
            client.lock(name).acquire()
    with client.election(f"{name}-e").campaign(wait=LONG), pytest.raises(WaitTimeout):
        client.election(f"{name}-e").campaign(wait=BRIEF).acquire()
    with pytest.raises(InvalidArgument, match="not negative"):
        client.lock(name, wait=-BRIEF)


def test_leases_take_timedeltas(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints, ttl=HOUR, timeout=LONG) as client:
            assert 1800 < (await client.session()).remaining < 3600
            await client.keys.put(f"{name}/key", "x", ttl=HOUR)
            async with await client.service(name).register("10.0.0.7:80", ttl=HOUR):
                keys = await client.keys.scan(name)
            leases = [
                post(cluster.endpoints[0], "/v3/lease/timetolive", ID=it.lease) for it in keys
            ]
            assert [it["grantedTTL"] for it in leases] == ["3600", "3600"]

    asyncio.run(main())


def test_files_may_be_paths(tmp_path: Path) -> None:
    with Cluster(tls=True) as cluster:
        cacert, cert, key = (
            Path(cluster.environment[f"CONCLAVE_{it}"]) for it in ("CACERT", "CERT", "KEY")
        )
        with conclave.connect(cluster.endpoints, cacert=cacert, cert=cert, key=key) as client:
            assert client.timestamp()
        with pytest.raises(InvalidArgument, match=f"cannot load {tmp_path / 'missing'}: "):
            cluster.connect(token_file=tmp_path / "missing")


def test_an_empty_owner_admits_no_second_caller(client: Client, name: str) -> None:
    with client.lock(name, owner=""), pytest.raises(WaitTimeout):
        client.lock(name, owner="", wait=0).acquire()

    lock = client.lock(name, owner="", reentrant=True, wait=0)
    with lock as outer, lock.acquire() as inner, ThreadPoolExecutor() as threads:
        assert inner.token == outer.token
        assert isinstance(threads.submit(lock.acquire).exception(WAIT), WaitTimeout)

    async def reenter() -> None:
        lock = client._inner.lock(name, owner="", reentrant=True, wait=0)
        async with lock, lock:
            with pytest.raises(WaitTimeout):
                await asyncio.create_task(lock.acquire())

    asyncio.run(reenter())


def test_an_empty_owner_ends_with_its_task(client: Client, name: str) -> None:
    lock = client._inner.lock(name, owner="", reentrant=True, wait=0)

    async def acquire() -> tuple[object, Context]:
        return await lock.acquire(), copy_context()

    async def main() -> None:
        _grant, context = await asyncio.create_task(acquire())
        await asyncio.sleep(0)
        # One of them is likely to get the address of the task that has ended.
        heirs = [asyncio.create_task(lock.acquire(), context=context.copy()) for _ in range(20)]
        outcomes = await asyncio.gather(*heirs, return_exceptions=True)
        assert all(isinstance(it, WaitTimeout) for it in outcomes)

    asyncio.run(main())


def test_wrong_types_change_nothing(client: Client, name: str) -> None:
    untyped: Any = client
    client.counter(name).set(5)
    with pytest.raises(TypeError):
        untyped.counter(name).set(None)
    with pytest.raises(TypeError):
        untyped.lock(name, owner=0)
    assert client.counter(name).get() == 5
