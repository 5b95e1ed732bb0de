"""When a Celery consumer claims more jobs."""

from queue import SimpleQueue

from harness import WAIT

from conclave import Client, NewJob, aio
from conclave.celery._prefetch import Prefetch


def test_one_take_replaces_several_jobs_of_a_busy_consumer(client: Client, name: str) -> None:
    client.put_jobs([NewJob(name, "x")] * 7)
    engine, prefetch = client._inner._engine, Prefetch(client._inner)
    takes: SimpleQueue[list[aio.Job]] = SimpleQueue()

    def finish(job: aio.Job) -> None:
        prefetch.delivered(job)
        engine.post(prefetch.ack, job)
        engine.block(engine.settle())

    engine.post(prefetch.limit, 4)
    engine.start(prefetch.run([name], takes.put))
    first = takes.get(timeout=WAIT)
    finish(first[0])
    finish(first[1])
    second = takes.get(timeout=WAIT)
    assert (len(first), len(second)) == (4, 2)

    # A pool that has started all of its jobs must not wait for another ack.
    finish(first[2])
    for job in (first[3], *second):
        prefetch.delivered(job)
    assert len(takes.get(timeout=WAIT)) == 1
