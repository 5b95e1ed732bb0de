"""Locks as decorators."""

import asyncio
import functools
import inspect
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any, assert_type

import pytest
from harness import WAIT, contenders, until

from conclave import Client, LockLost, WaitTimeout, aio
from conclave.testing import Cluster


def test_calls_in_threads_exclude_each_other(client: Client, name: str) -> None:
    counter = client.counter(name + "c")

    @client.lock(name)
    def add(amount: int, *, times: int = 1) -> int:
        """Adds."""
        counter.set(value := counter.get() + amount * times)
        return value

    with ThreadPoolExecutor(8) as threads:
        assert sorted(threads.map(add, [1] * 24)) == list(range(1, 25))
    assert assert_type(add(2, times=3), int) == 30
    assert (add.__name__, add.__doc__) == ("add", "Adds.")
    assert str(inspect.signature(add)) == "(amount: int, *, times: int = 1) -> int"


@pytest.mark.parametrize("is_aio", [False, True], ids=["blocking", "aio"])
def test_coroutines_hold_the_lock_while_they_run(
    cluster: Cluster, client: Client, name: str, is_aio: bool
) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints) as tasks:
            counter = tasks.counter(name + "c")

            async def add(amount: int) -> int:
                await counter.set(value := await counter.get() + amount)
                return value

            locked = tasks.lock(name)(add) if is_aio else client.lock(name)(add)
            assert inspect.iscoroutinefunction(locked)
            values = await asyncio.gather(*(locked(1) for _ in range(16)))
            assert sorted(assert_type(values, list[int])) == list(range(1, 17))

    asyncio.run(main())


def test_a_cancelled_call_releases(cluster: Cluster, client: Client, name: str) -> None:
    async def main() -> None:
        running = asyncio.Event()

        @client.lock(name)
        async def hang() -> None:
            running.set()
            await asyncio.Event().wait()

        calls = [asyncio.create_task(hang()) for _ in range(2)]
        await running.wait()
        for call in calls:
            call.cancel()
        await asyncio.wait(calls, timeout=WAIT)

    asyncio.run(main())
    until(lambda: contenders(cluster, name) == 0)


def test_methods_release_and_report_a_loss(cluster: Cluster, client: Client, name: str) -> None:
    class Deployer:
        @client.lock(name)
        def run(self, step: Callable[[], object]) -> None:
            step()

    with pytest.raises(ZeroDivisionError):
        Deployer().run(lambda: 1 / 0)
    assert contenders(cluster, name) == 0
    with pytest.raises(LockLost, match="forced: test"):
        Deployer().run(lambda: client.force_release(name, "test"))


def test_only_a_reentrant_lock_allows_recursion(
    cluster: Cluster, client: Client, name: str
) -> None:
    def countdown(**options: Any) -> int:
        @client.lock(name, wait=0, **options)
        def count(n: int) -> int:
            assert contenders(cluster, name) == 1
            return n and 1 + count(n - 1)

        return count(3)

    with pytest.raises(WaitTimeout):
        countdown()
    assert countdown(owner="me", reentrant=True) == 3
    assert contenders(cluster, name) == 0


def generator() -> Iterator[None]:
    yield


async def async_generator() -> AsyncIterator[None]:
    yield


async def coroutine() -> None:
    pass


def test_what_cannot_be_locked_is_rejected(cluster: Cluster, client: Client, name: str) -> None:
    lock: Any = client.lock(name)
    async_lock: Any = aio.connect(cluster.endpoints).lock(name)
    for decorate in (lock, async_lock):
        for function in (generator, async_generator, functools.partial(generator)):
            with pytest.raises(TypeError, match="cannot decorate a generator"):
                decorate(function)
        for other in (Cluster, staticmethod(print), property(print)):
            with pytest.raises(TypeError, match="decorates functions"):
                decorate(other)
    with pytest.raises(TypeError, match="only `async def`"):
        async_lock(print)


@pytest.mark.parametrize(
    "function",
    [
        lambda: generator(),
        lambda: async_generator(),
        lambda: coroutine(),
        contextmanager(generator),
    ],
)
def test_work_that_would_run_after_the_release_is_rejected(
    cluster: Cluster, client: Client, name: str, function: Callable[[], object]
) -> None:
    with pytest.raises(TypeError, match="would run without the lock"):
        client.lock(name)(function)()
    assert contenders(cluster, name) == 0
