"""Priorities and transfers."""

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue

import pytest
from harness import WAIT, Proxy, contenders, post, until

import conclave
from conclave import Client, Leadership, aio
from conclave.testing import Cluster


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    threads = ThreadPoolExecutor(8)
    yield threads
    # After a failure, calls wait until their client is closed.
    threads.shutdown(wait=False)


def test_higher_priorities_lead_first(
    client: Client, cluster: Cluster, name: str, threads: ThreadPoolExecutor
) -> None:
    election, order, turns = client.election(name), [], []

    def take_turn(value: str, priority: int) -> None:
        with election.campaign(value, priority=priority):
            order.append(value)

    with election.campaign() as first:
        for value, priority in [("d", 0), ("b", 5), ("c", 5), ("a", 10)]:
            turns.append(threads.submit(take_turn, value, priority))
            until(lambda: contenders(cluster, name) == 1 + len(turns))
        assert not first.wait_stepping_down(0.01)
    for turn in turns:
        turn.result(WAIT)
    assert order == ["a", "b", "c", "d"] and first.stepping_down


def test_a_preempted_loop_finishes_its_work_and_campaigns_again(
    client: Client, other: Client, name: str, threads: ThreadPoolExecutor
) -> None:
    terms, stop = SimpleQueue[int](), threading.Event()

    def serve(leadership: Leadership) -> None:
        terms.put(leadership.token)
        if not stop.is_set():
            assert leadership.wait_stepping_down()
            client.counter(name + "c").add(guard=leadership)

    def preempt(leadership: Leadership) -> None:
        assert client.counter(name + "c").get() == 1
        stop.set()

    loop = threads.submit(client.election(name).lead, serve, "standby")
    first = terms.get(timeout=WAIT)
    other.election(name).lead(preempt, "main", priority=10, preempt_after=0.1)
    assert terms.get(timeout=WAIT) > first
    loop.result(WAIT)


def test_an_async_loop_is_not_cancelled_by_a_transfer(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client, asyncio.timeout(WAIT):
            election, terms = client.election(name), asyncio.Queue[int]()

            async def serve(leadership: aio.Leadership) -> None:
                terms.put_nowait(leadership.token)
                await leadership.wait_stepping_down()
                await client.counter(name + "c").add(guard=leadership)

            async def campaigning(count: int) -> None:
                await asyncio.to_thread(until, lambda: contenders(cluster, name) == count)

            loops = []
            for value in (b"a", b"b", b"c"):
                loops.append(asyncio.create_task(election.lead(serve, value)))
                await campaigning(len(loops))
            await terms.get()
            for handovers, value in enumerate([b"c", b"a"], 1):
                leader = await election.transfer(to=value, within=600)
                assert (leader.value, leader.term) == (value, await terms.get())
                assert await client.counter(name + "c").get() == handovers
                await campaigning(3)
            for loop in loops:
                loop.cancel()
            await asyncio.wait(loops)

    asyncio.run(main())


def test_a_forced_out_leader_blocks_its_successor_until_it_resigns(
    cluster: Cluster, other: Client, name: str, threads: ThreadPoolExecutor
) -> None:
    with cluster.connect(ttl=600) as client:
        leadership = client.election(name).campaign("old").acquire()
        successor = threads.submit(other.election(name).campaign("new").acquire)
        until(lambda: contenders(cluster, name) == 2)
        transfer = threads.submit(other.election(name).transfer, within=0.1)
        loss = leadership.wait_lost(WAIT)
        assert loss and loss.reason == "forced" and leadership.stepping_down
        assert other.election(name).leader() is None
        with pytest.raises(conclave.LockLost):
            leadership.release()
        assert transfer.result(WAIT).term == successor.result(WAIT).token


def test_a_request_to_step_down_may_precede_the_response(
    cluster: Cluster, other: Client, name: str, threads: ThreadPoolExecutor
) -> None:
    def is_asked() -> bool:
        elections = post(cluster.endpoints[0], "/v1/election/list", name=name)["elections"]
        return bool(elections[0].get("step_down"))

    with Proxy(cluster.endpoints[0]) as proxy, conclave.connect(proxy.endpoint) as client:
        marker = client.lock(name + "m").acquire()
        proxy.hold.add(b"/v1/election/campaign")
        first = threads.submit(client.election(name).campaign().acquire)
        assert proxy.holding.wait(WAIT)
        threads.submit(other.election(name).campaign(priority=1, preempt_after=0).acquire)
        until(is_asked)
        # Events arrive in order.
        other.force_release(marker.name, "test")
        assert marker.wait_lost(WAIT)
        proxy.resume.set()
        assert first.result(WAIT).stepping_down


def test_bad_transfers_and_priorities_change_nothing(client: Client, name: str) -> None:
    election = client.election(name)
    with pytest.raises(conclave.Error) as raised:
        election.transfer()
    assert raised.value.reason == "NOT_TRANSFERABLE"
    with election.campaign("a") as leadership:
        for to in (None, "nobody"):
            with pytest.raises(conclave.Error) as raised:
                election.transfer(to)
            assert raised.value.reason == "NO_SUCCESSOR"
        assert election.transfer("a").term == leadership.token
        with pytest.raises(conclave.InvalidArgument):
            election.transfer(within=-1)
        with pytest.raises(conclave.InvalidArgument):
            election.campaign(priority=-1)
        assert not leadership.stepping_down


def test_stopping_a_leader_loop_makes_it_step_down(client: Client, name: str) -> None:
    stop = threading.Event()

    def serve(leadership: conclave.Leadership) -> None:
        stop.set()
        assert leadership.wait_stepping_down(WAIT) and not leadership.lost

    client.election(name).lead(serve, stop=stop)
    assert client.election(name).leader() is None
