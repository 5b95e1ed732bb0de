import asyncio
import random
import time

import pytest
from harness import WAIT, Proxy, contenders, until

from conclave import Client, Error, aio
from conclave.testing import Cluster


def test_tasks_cancelled_at_any_moment_leave_no_lock(cluster: Cluster, name: str) -> None:
    async def hold(lock: aio.Contention[aio.Grant]) -> None:
        async with lock:
            await asyncio.sleep(0.001)

    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client:
            lock = client.lock(name)
            for _ in range(60):
                tasks = [asyncio.create_task(hold(lock)) for _ in range(3)]
                for task in tasks * 2:
                    await asyncio.sleep(random.random() * 0.004)
                    task.cancel()
                ends = await asyncio.gather(*tasks, return_exceptions=True)
                assert not [end for end in ends if isinstance(end, Exception)]
            until(lambda: contenders(cluster, name) == 0)
            assert not (await client.session()).lost

    asyncio.run(main())


def test_a_grant_that_reaches_a_cancelled_task_is_released(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client:
            task = asyncio.create_task(client.lock(name).acquire())
            await asyncio.sleep(0)
            # Blocks this loop, so that the task cannot receive the grant.
            until(lambda: contenders(cluster, name) == 1)
            time.sleep(0.1)
            task.cancel()
            await asyncio.wait([task])
            until(lambda: contenders(cluster, name) == 0)

    asyncio.run(main())


def test_a_cancelled_take_gives_its_jobs_back(client: Client, cluster: Cluster, name: str) -> None:
    async def main(proxy: Proxy) -> None:
        async with aio.connect(proxy.endpoint) as taker:
            task = asyncio.create_task(taker.queue(name).take())
            assert await asyncio.to_thread(proxy.holding.wait, WAIT)
            task.cancel()
            await asyncio.wait([task])
            assert [job.attempt for job in client.queue(name).take(wait=WAIT)] == [1]

    client.queue(name).put("x")
    with Proxy(cluster.endpoints[0]) as proxy:
        proxy.hold.add(b"/v1/queue/take")
        asyncio.run(main(proxy))


def test_handlers_are_cancelled_with_their_job_or_worker(cluster: Cluster, name: str) -> None:
    started: asyncio.Queue[int] = asyncio.Queue()

    async def handle(job: aio.Job) -> bytes:
        if job.body == b"slow":
            started.put_nowait(job.number)
            await asyncio.Event().wait()
        return job.body

    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client, asyncio.timeout(WAIT):
            queue = client.queue(name)
            worker = asyncio.create_task(queue.work(handle))
            await queue.put("slow")
            await queue.cancel(await started.get())
            assert await queue.result(await queue.put("fast", keep_result=600)) == b"fast"
            await queue.put("slow")
            await started.get()
            worker.cancel()
            with pytest.raises(asyncio.CancelledError):
                await worker
            assert [job.attempt for job in await queue.take()] == [1]

    asyncio.run(main())


def test_a_blocked_loop_keeps_its_lock_and_events(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints, ttl=5) as client, client.lock(name) as grant:
            async with await client.keys.watch("k" + name) as events:
                await client.keys.put("k" + name, "x")
                time.sleep(5.5)
                assert (await anext(events)).value == b"x"
            assert await client.is_held(name, grant.token)

    asyncio.run(main())


def test_a_reentrant_release_undoes_its_own_acquire(cluster: Cluster, name: str) -> None:
    async def main(proxy: Proxy) -> None:
        async with aio.connect(proxy.endpoint) as client:
            lock = client.lock(name, owner="me", reentrant=True)
            first = await lock.acquire()
            proxy.hold.add(b"/v1/lock/acquire_set")
            second = asyncio.create_task(lock.acquire())
            assert await asyncio.to_thread(proxy.holding.wait, WAIT)
            await first.release()
            second.cancel()
            await asyncio.wait([second])
            until(lambda: contenders(cluster, name) == 0)

    with Proxy(cluster.endpoints[0]) as proxy:
        asyncio.run(main(proxy))


def test_closing_the_client_cancels_a_new_handler(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client, asyncio.timeout(WAIT):

            async def handle(_: aio.Job) -> None:
                await client.close()
                await asyncio.Event().wait()

            await client.queue(name).put("x")
            with pytest.raises(Error, match="closed"):
                await client.queue(name).work(handle)

    asyncio.run(main())


def test_a_cancelled_worker_keeps_the_outcome_of_a_job(
    client: Client, cluster: Cluster, name: str
) -> None:
    async def main(proxy: Proxy) -> None:
        reporting = asyncio.Event()

        async def handle(job: aio.Job) -> None:
            report = asyncio.create_task(job.complete("done"))
            while not job._reports:
                await asyncio.sleep(0.01)
            # By now the pause between retries is long enough for another call to overtake them.
            await asyncio.sleep(1)
            reporting.set()
            await report

        async with aio.connect(proxy.endpoint) as taker, asyncio.timeout(WAIT):
            worker = asyncio.create_task(taker.queue(name).work(handle))
            await reporting.wait()
            proxy.reject.clear()
            worker.cancel()
            await asyncio.wait([worker])

    number = client.queue(name).put("x", keep_result=600)
    with Proxy(cluster.endpoints[0]) as proxy:
        proxy.reject.add(b"/v1/queue/finish")
        asyncio.run(main(proxy))
    assert client.queue(name).result(number, wait=0) == b"done"
