"""More waiting calls than connections."""

import asyncio
import logging
import selectors
from collections.abc import Awaitable, Callable
from contextlib import suppress
from unittest import mock

import pytest
from harness import WAIT, Proxy, contenders, run, until

import conclave
from conclave import Client, aio
from conclave._waits import Waits
from conclave.testing import Cluster

FEW_FILES = """
import asyncio, os, resource, sys, conclave
resource.setrlimit(resource.RLIMIT_NOFILE, (128, 128))
name, client = sys.argv[1], conclave.aio.connect(ttl=5)

async def visit(name):
    async with client.lock(name):
        await client.counter(sys.argv[1]).add()

async def crowd():
    names = [name] * 150 + [f"{name}/{n}" for n in range(150)]
    held = [await client.lock(it).acquire() for it in set(names)]
    visits = asyncio.gather(*map(visit, names))
    await asyncio.sleep(3)
    await visit(name + "free")
    await asyncio.gather(*(it.release() for it in held), visits)
    print(await client.counter(name).get())

async def leak():
    async with client.lock(name) as grant:
        try:
            while True:
                os.dup(0)
        except OSError:
            pass
        # These take the idle connections, and then fail to open more.
        streams = [await client.election(name + "e").observe() for _ in range(5)]
        assert not await grant.wait_lost(5.5)
    print("released")

asyncio.run(globals()[sys.argv[2]]())
"""


def test_waiters_do_not_use_up_the_files(cluster: Cluster, name: str) -> None:
    assert run(cluster, FEW_FILES, name, "crowd") == "301"


def test_renewals_and_releases_need_no_new_file(cluster: Cluster, name: str) -> None:
    assert run(cluster, FEW_FILES, name, "leak") == "released"


def with_all_slots_taken(
    cluster: Cluster, name: str, test: Callable[[aio.Client], Awaitable[None]]
) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints, max_waits=1) as client, asyncio.timeout(WAIT):
            await client.lock(name).acquire()
            waiting = asyncio.create_task(client.lock(name).acquire())
            await asyncio.to_thread(until, lambda: contenders(cluster, name) == 2)
            await test(client)
            waiting.cancel()

    asyncio.run(main())


def test_waits_without_a_slot_succeed(cluster: Cluster, name: str) -> None:
    async def test(client: aio.Client) -> None:
        queue, counter = client.queue(name), client.counter(name)
        held, number = await client.lock(name + "b").acquire(), await queue.put("x", keep_result=60)
        (job,) = await queue.take()
        waits = asyncio.gather(
            client.lock(name + "b").acquire(), counter.wait(1), queue.take(), queue.result(number)
        )
        await asyncio.sleep(0.3)
        await asyncio.gather(held.release(), counter.add(), queue.put("y"), job.complete())
        await waits
        await asyncio.gather(*(client.barrier(name, 3).wait() for _ in range(3)))

    with_all_slots_taken(cluster, name, test)


def test_waits_without_a_slot_time_out(cluster: Cluster, name: str) -> None:
    async def test(client: aio.Client) -> None:
        assert await client.queue(name).take(wait=0.1) == []
        for wait in (
            client.lock(name, wait=0.1).acquire(),
            client.lock(name, shared=True, wait=0.1).acquire(),
            client.barrier(name, 2).wait(wait=0.1),
        ):
            with pytest.raises(conclave.WaitTimeout) as raised:
                await wait
            assert raised.value.reason == "WAIT_TIMED_OUT"

    with_all_slots_taken(cluster, name, test)


def test_idle_workers_keep_no_lock_from_its_turn(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints, max_waits=2) as client, asyncio.timeout(WAIT):
            held = await client.lock(name).acquire()
            queues = [client.queue(f"{name}-{n}") for n in range(3)]
            takes = [asyncio.create_task(it.take()) for it in queues]
            # The last take has no slot, and gets its job nevertheless.
            await queues[-1].put("x")
            assert await takes[-1]
            waiting = asyncio.create_task(client.lock(name).acquire())
            await asyncio.to_thread(until, lambda: contenders(cluster, name) == 2)
            await held.release()
            await waiting
            for take in takes:
                take.cancel()

    asyncio.run(main())


def test_a_wait_that_gets_no_turn_to_try_keeps_its_deadline(cluster: Cluster, name: str) -> None:
    async def main(proxy: Proxy) -> None:
        async with aio.connect(proxy.endpoint, max_waits=1, timeout=600) as client:
            queue = client.queue(name)
            number = await queue.put("x", keep_result=60)
            proxy.reject.add(b"/v1/queue/wait")
            others = [asyncio.create_task(queue.result(number)) for _ in range(100)]
            await asyncio.to_thread(until, lambda: client._engine.waits._tries.locked())
            with pytest.raises(conclave.WaitTimeout):
                await asyncio.wait_for(queue.result(number, wait=0.1), WAIT)
            for other in others:
                other.cancel()
            await asyncio.wait(others)

    with Proxy(cluster.endpoints[0]) as proxy:
        asyncio.run(main(proxy))


class Skipping(selectors.SelectSelector):
    """Gives a loop a clock that skips the time in which it would be idle."""

    now = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self.now += (timeout or 0) + 1e-6
        return []


@pytest.mark.parametrize(
    ("ready", "ready_at", "wait"),
    [(range(300), 0, 0.5), (range(200, 203), 4, 8), (range(0), 0, 0.5)],
    ids=["all", "a few", "none"],
)
def test_a_crowd_gets_what_has_long_been_ready(
    monkeypatch: pytest.MonkeyPatch, ready: range, ready_at: float, wait: float
) -> None:
    async def result(waits: Waits, number: int) -> bool:
        async def call(left: float | None) -> dict[str, object]:
            await asyncio.sleep(0.1)
            if number in ready and loop.time() >= ready_at:
                return {}
            await asyncio.sleep(left or 0)
            raise conclave.WaitTimeout("not finished")

        with suppress(conclave.WaitTimeout):
            return await waits.run(call, wait) == {}
        assert loop.time() < wait + 1.5
        return False

    async def main() -> list[bool]:
        monkeypatch.setattr("conclave._waits.TRY_SPACING", 0.1)
        settings = mock.Mock(max_waits=1, max_calls=20, timeout=15)
        waits = Waits(mock.Mock(settings=settings, within=lambda _, work: work))
        return await asyncio.gather(*(result(waits, number) for number in range(300)))

    loop = asyncio.SelectorEventLoop(clock := Skipping())
    monkeypatch.setattr(loop, "time", lambda: clock.now)
    monkeypatch.setattr("conclave._waits.now", loop.time)
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        assert runner.run(main()).count(True) == len(ready)


@pytest.mark.parametrize("limit", ["VISIT", "ARRIVALS_MAX"])
def test_a_queued_party_keeps_its_deadline(
    cluster: Cluster, name: str, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    async def test(client: aio.Client) -> None:
        barrier = client.barrier(name, 3)
        patient = asyncio.create_task(barrier.wait())
        await asyncio.sleep(0)
        with pytest.raises(conclave.WaitTimeout):
            await barrier.wait(wait=0.1)
        patient.cancel()

    monkeypatch.setattr(f"conclave._waits.{limit}", 600 if limit == "VISIT" else 1)
    with_all_slots_taken(cluster, name, test)


def test_a_long_wait_is_logged(
    client: Client, name: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    with client.lock(name), caplog.at_level(logging.INFO), pytest.raises(conclave.WaitTimeout):
        monkeypatch.setattr("conclave._waits.LOG_AFTER", 0.01)
        client.lock(name, wait=0.2).acquire()
    assert caplog.messages == [f"waiting for the lock {name!r}"]
