"""What a put and a claimed job tell about the job."""

import asyncio

from harness import WAIT

from conclave import Client, NewJob, aio
from conclave.testing import Cluster


def test_a_put_tells_whether_it_was_a_duplicate(client: Client, name: str) -> None:
    queue = client.queue(name)
    first, again = queue.submit("x", key="k"), queue.submit("x", key="k")
    replaced, plain = queue.submit("y", key="k", replace=True), queue.submit("x")
    assert first.number == again.number == replaced.number != plain.number
    assert [it.duplicate for it in (first, again, replaced, plain)] == [False, True, True, False]


def test_of_jobs_with_one_key_only_the_later_are_duplicates(client: Client, name: str) -> None:
    client.queue(name).put("x", key="old")
    keys = ["new", "old", "new", None, "old", "new", None]
    numbers = client.submit_jobs(NewJob(name, "x", key=key) for key in keys)
    assert [it.duplicate for it in numbers] == [False, True, True, False, True, True, False]


def test_concurrent_puts_have_one_original_per_key(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client:
            queue = client.queue(name)
            numbers = await asyncio.gather(
                *(queue.submit(str(n), key=str(n % 7)) for n in range(100))
            )
            stored = {job.number: int(job.body) for job in await queue.take(100)}
        assert len(stored) == 7
        assert {it.number: n for n, it in enumerate(numbers) if not it.duplicate} == stored

    asyncio.run(main())


def test_a_job_has_the_run_time_of_its_schedule(client: Client, name: str) -> None:
    queue = client.queue(name)
    queue.put("x")
    assert queue.take()[0].scheduled_for is None
    # A retry of the call comes before the first run, and so returns the same times.
    times = queue.schedule(name, "x", every=4, run_missed=True)
    [job] = queue.take(wait=WAIT)
    queue.unschedule(name)
    assert job.scheduled_for == times[0]
