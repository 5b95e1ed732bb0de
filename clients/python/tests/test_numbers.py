"""What a put and a claimed job tell about the job."""

import asyncio
import copy
import json
import pickle

from harness import WAIT

from conclave import Client, JobNumber, NewJob, aio
from conclave.testing import Cluster


def test_a_put_tells_whether_it_was_a_duplicate(client: Client, name: str) -> None:
    queue = client.queue(name)
    first, again = queue.put("x", key="k"), queue.put("x", key="k")
    replaced, plain = queue.put("y", key="k", replace=True), queue.put("x")
    assert first == again == replaced != plain
    assert [it.duplicate for it in (first, again, replaced, plain)] == [False, True, True, False]


def test_of_jobs_with_one_key_only_the_later_are_duplicates(client: Client, name: str) -> None:
    client.queue(name).put("x", key="old")
    keys = ["new", "old", "new", "", "old", "new", ""]
    numbers = client.put_jobs(NewJob(name, "x", key=key) for key in keys)
    assert [it.duplicate for it in numbers] == [False, True, True, False, True, True, False]


def test_merged_puts_have_one_original_per_key(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client:
            queue = client.queue(name)
            numbers = await asyncio.gather(*(queue.put(str(n), key=str(n % 7)) for n in range(100)))
            stored = {job.number: int(job.body) for job in await queue.take(100)}
        assert len(stored) == 7
        assert {it: n for n, it in enumerate(numbers) if not it.duplicate} == stored

    asyncio.run(main())


def test_a_job_number_behaves_like_an_int() -> None:
    number = JobNumber(7, duplicate=True)
    assert f"{number} {number!r} {number!s} {json.dumps({number: number})}" == '7 7 7 {"7": 7}'
    assert copy.copy(number).duplicate and copy.deepcopy([number])[0].duplicate
    for protocol in range(pickle.HIGHEST_PROTOCOL + 1):
        pickled = pickle.dumps(number, protocol)
        assert pickle.loads(pickled) == 7 and b"conclave" not in pickled


def test_a_job_has_the_run_time_of_its_schedule(client: Client, name: str) -> None:
    queue = client.queue(name)
    queue.put("x")
    assert queue.take()[0].scheduled_for is None
    times = queue.schedule(name, "x", every=1, run_missed=True)
    [job] = queue.take(wait=WAIT)
    queue.unschedule(name)
    assert job.scheduled_for == times[0]
