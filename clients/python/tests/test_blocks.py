"""`with` blocks that share a lock object, and blocks within blocks."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from contextvars import Context
from typing import assert_type

import pytest
from harness import WAIT, contenders, post, until

from conclave import Client, Grant, LockLost, aio
from conclave.testing import Cluster


@pytest.mark.parametrize("uses_stack", [False, True])
def test_blocks_release_their_own_grants(client: Client, name: str, uses_stack: bool) -> None:
    permits = client.lock(name, limit=3)

    @contextmanager
    def permit() -> Iterator[Grant]:
        if uses_stack:
            with ExitStack() as stack:
                yield stack.enter_context(permits)
        else:
            with permits as grant:
                yield grant

    blocks = [permit() for _ in range(3)]
    grants = [block.__enter__() for block in blocks]
    blocks[0].__exit__(None, None, None)
    assert [bool(it.lost) for it in grants] == [True, False, False]
    with ThreadPoolExecutor() as threads:
        threads.submit(blocks[1].__exit__, None, None, None).result()
    assert [client.is_held(name, it.token) for it in grants] == [False, False, True]
    blocks[2].__exit__(None, None, None)


def test_async_blocks_release_their_own_grants(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client:
            permits = client.lock(name, limit=2)

            @asynccontextmanager
            async def permit() -> AsyncIterator[aio.Grant]:
                async with permits as grant:
                    yield grant

            blocks = [permit(), permit()]
            grants = [await block.__aenter__() for block in blocks]
            await asyncio.ensure_future(blocks[0].__aexit__(None, None, None))
            assert [bool(it.lost) for it in grants] == [True, False]
            await blocks[1].__aexit__(None, None, None)

    asyncio.run(main())


def test_an_ambiguous_exit_robs_nobody(client: Client, name: str) -> None:
    permits = client.lock(name, limit=3)
    grants = [Context().run(permits.__enter__) for _ in range(2)] + [permits.__enter__()]
    permits.__exit__(None)
    Context().run(lambda: permits.__exit__(None))
    assert [bool(it.lost) for it in grants] == [False, False, True]
    Context().run(lambda: permits.__exit__(None))
    assert all(it.lost for it in grants)


def deadlocks(cluster: Cluster, name: str) -> bool:
    return name in str(post(cluster.endpoints[0], "/v1/lock/deadlocks"))


def test_a_deadlock_of_nested_blocks_is_reported(
    client: Client, other: Client, cluster: Cluster, name: str
) -> None:
    def nest(client: Client, first: str, second: str) -> None:
        with client.lock(name + first), client.lock(name + first + "inner"):
            client.barrier(name, 2).wait()
            client.lock(name + second, wait=WAIT).acquire()

    with ThreadPoolExecutor() as threads:
        threads.submit(nest, client, "a", "b")
        waiting = threads.submit(nest, other, "b", "a")
        until(lambda: deadlocks(cluster, name))
        client.close()
        waiting.result(WAIT)


def test_the_tasks_of_a_block_are_no_deadlock(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client, client.lock(name + "outer"):
            held = await asyncio.create_task(client.lock(name).acquire())
            waiting = asyncio.create_task(client.lock(name).acquire())
            await asyncio.to_thread(until, lambda: contenders(cluster, name) == 2)
            assert not deadlocks(cluster, name)
            await held.release()
            await waiting

    asyncio.run(main())


@pytest.mark.parametrize("is_task", [False, True], ids=["thread", "task"])
def test_what_a_block_starts_may_wait_for_it(
    client: Client, cluster: Cluster, name: str, is_task: bool
) -> None:
    def check() -> None:
        until(lambda: contenders(cluster, name) == 2)
        assert not deadlocks(cluster, name)

    async def main() -> None:
        async with aio.connect(cluster.endpoints) as tasks, AsyncExitStack() as block:
            waiting: asyncio.Task[object]
            if is_task:
                await block.enter_async_context(tasks.lock(name))
                waiting = asyncio.create_task(tasks.lock(name).acquire())
            else:
                block.enter_context(client.lock(name))
                waiting = asyncio.create_task(asyncio.to_thread(client.lock(name).acquire))
            await asyncio.to_thread(check)
            await block.aclose()
            await waiting

    asyncio.run(main())


def test_a_deadlock_is_reported_after_other_acquires(cluster: Cluster, name: str) -> None:
    async def nest(client: aio.Client) -> None:
        async with client.lock(name):
            await client.lock(name + "b").acquire()
            await client.lock(name).acquire()

    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client:
            stuck = asyncio.create_task(nest(client))
            await asyncio.to_thread(until, lambda: deadlocks(cluster, name))
            stuck.cancel()

    asyncio.run(main())


def test_a_named_party_counts_once(client: Client, other: Client, name: str) -> None:
    with ThreadPoolExecutor() as threads:
        waits = [threads.submit(it.barrier(name, 2).wait, party="a") for it in (client, other)]
        until(lambda: any(it.done() for it in waits))
        client.barrier(name, 2).wait(party="b", wait=WAIT)
        reasons = {getattr(it.exception(WAIT), "reason", None) for it in waits}
    assert reasons == {"CANCELLED", None}


def test_a_grant_is_a_block(client: Client, cluster: Cluster, name: str) -> None:
    with client.lock(name).acquire() as grant:
        assert client.is_held(name, assert_type(grant, Grant).token)
    with pytest.raises(ZeroDivisionError), client.election(name).campaign(wait=0).acquire():
        raise ZeroDivisionError
    assert client.election(name).leader() is None
    with client.lock(name, wait=0).acquire() as grant:
        grant.release()
    with pytest.raises(LockLost, match="forced"), client.lock(name, wait=0).acquire():
        client.force_release(name, "test")


def test_an_async_grant_is_a_block(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client:
            async with await client.lock(name).acquire() as grant:
                assert await client.is_held(name, assert_type(grant, aio.Grant).token)
            with pytest.raises(LockLost, match="released"):
                async with grant:
                    pytest.fail("the block ran without the lock")
            with pytest.raises(LockLost, match="forced"):
                async with await client.lock(name, wait=0).acquire():
                    await client.force_release(name, "test")

    asyncio.run(main())


def test_the_block_of_a_lost_grant_does_not_run(
    client: Client, cluster: Cluster, name: str
) -> None:
    grant = client.lock(name, lock_delay=60).acquire()
    client.force_release(name, "test")
    assert grant.wait_lost(WAIT)
    with pytest.raises(LockLost, match="forced"), grant:
        pytest.fail("the block ran without the lock")
    # It was released, which ends its lock-delay.
    client.lock(name, wait=WAIT).acquire()


def test_a_deadlock_in_the_block_of_a_grant_is_reported(
    client: Client, cluster: Cluster, name: str
) -> None:
    def nest() -> None:
        with client.lock(name).acquire():
            client.lock(name, wait=WAIT).acquire()

    async def nest_async(client: aio.Client) -> None:
        async with await client.lock(name + "b").acquire():
            await client.lock(name + "b").acquire()

    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client:
            stuck = asyncio.create_task(nest_async(client))
            await asyncio.to_thread(until, lambda: deadlocks(cluster, name + "b"))
            stuck.cancel()

    with ThreadPoolExecutor() as threads:
        threads.submit(nest)
        until(lambda: deadlocks(cluster, name))
        client.close()
    asyncio.run(main())
