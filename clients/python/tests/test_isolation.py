"""A job that crashes its process costs the jobs beside it no more than their spare attempts."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest
from harness import WAIT, post, python, until, working

from conclave import Client, Job, _isolation, aio
from conclave._clock import now
from conclave.tasks import App
from conclave.testing import Cluster

APP = """
import os, pathlib, signal, time
import conclave.tasks

app = conclave.tasks.App(ttl=600)
task = app.task(queue=os.environ["QUEUE"])

@task
def healthy() -> None:
    time.sleep(0.3)

@task
def crash() -> None:
    pathlib.Path(f"{app.client.session().id}.{os.getpid()}.crashed").touch()
    os.kill(os.getpid(), signal.SIGKILL)
"""


def test_only_the_crashing_tasks_die(
    cluster: Cluster, client: Client, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def expire_sessions() -> None:
        for file in tmp_path.glob("*.crashed"):
            session, pid, _ = file.name.split(".")
            if not Path(f"/proc/{pid}").exists():
                post(cluster.endpoints[0], "/v3/lease/revoke", ID=session)
                file.unlink()

    def is_finished() -> bool:
        expire_sessions()
        stats = queue.stats()
        return not (stats.ready or stats.claimed or stats.retrying)

    (tmp_path / "shop.py").write_text(APP)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("QUEUE", name)
    queue, tasks = client.queue(name), ["crash", "healthy", "crash", "healthy"]
    queue.configure(attempts=2)
    numbers = [queue.put(f'{{"task": "{it}"}}') for it in tasks]
    flags = "--processes", "1", "--concurrency", "4"
    with python(cluster, "-m", "conclave", "worker", "shop", *flags) as worker:
        until(is_finished)
        worker.terminate()
        assert worker.wait(WAIT) == 0
    assert [it.number for it in queue.find(dead_only=True)] == numbers[::2]


@pytest.mark.parametrize(("losses", "attempts"), [(1, 2), (2, 25)])
def test_a_suspect_waits_unclaimed_and_runs_alone(
    cluster: Cluster, client: Client, name: str, losses: int, attempts: int
) -> None:
    app, stop, started = App(cluster.endpoints), threading.Event(), list[str]()
    ends = {it: threading.Event() for it in ("before", "suspect", "after")}
    queue, other = client.queue(name), f"{name}.other"

    @app.task(queue=other)
    def hold(label: str) -> None:
        started.append(label)
        ends[label].wait(WAIT)

    queue.put('{"task": "hold", "args": {"label": "suspect"}}', attempts=attempts)
    lose_jobs(cluster, name, count=1, times=losses)
    queue.configure(paused=True)
    hold.enqueue("before")
    with ThreadPoolExecutor() as threads:
        working = threads.submit(app.work, [name, other], concurrency=3, stop=stop)
        try:
            until(lambda: started)
            until(lambda: waiting_takes(cluster, name))
            queue.configure(paused=False)
            until(lambda: queue.stats().ready and not waiting_takes(cluster, other))
            hold.enqueue("after")
            ends["before"].set()
            until(lambda: len(started) > 1)
            assert (started, client.queue(other).stats().ready) == (["before", "suspect"], 1)
            ends["suspect"].set()
            until(lambda: "after" in started)
        finally:
            for event in (stop, *ends.values()):
                event.set()
            working.result(WAIT)
            app.close()


def test_one_lost_worker_isolates_nothing(cluster: Cluster, name: str) -> None:
    app, together = App(cluster.endpoints), threading.Barrier(2, timeout=WAIT)

    @app.task(queue=name)
    def meet() -> int:
        return together.wait()

    results = [meet.enqueue() for _ in range(2)]
    lose_jobs(cluster, name, count=2, times=1)
    app.work(concurrency=2, drain=True)
    assert sorted(it.get(0) for it in results) == [0, 1]
    app.close()


@pytest.mark.parametrize(("attempts", "together"), [(25, True), (3, False)])
def test_many_lost_jobs_run_alone_for_long_only_on_their_last_attempt(
    cluster: Cluster, name: str, monkeypatch: pytest.MonkeyPatch, attempts: int, together: bool
) -> None:
    monkeypatch.setattr(_isolation, "EARLY_MAX", 0.1)
    app, meeting = App(cluster.endpoints), threading.Barrier(3)

    @app.task(queue=name, attempts=attempts)
    def meet() -> bool:
        with suppress(threading.BrokenBarrierError):
            meeting.wait(WAIT if together else 0.5)
        return not meeting.broken

    results = [meet.enqueue() for _ in range(3)]
    lose_jobs(cluster, name, count=3, times=2)
    app.work(concurrency=3, drain=True)
    assert [it.get(0) for it in results] == [together] * 3
    app.close()


def test_a_long_job_does_not_prolong_an_isolation(
    cluster: Cluster, client: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_isolation, "DRAIN_MAX", 0)
    app, after = App(cluster.endpoints), threading.Event()
    task = app.task(queue=name, attempts=2)

    @task
    def long() -> bool:
        lost.close()
        return after.wait(WAIT)

    @task
    def suspect() -> None:
        client.queue(name).put('{"task": "finish"}')

    @task
    def finish() -> None:
        after.set()

    suspect.enqueue()
    lost = cluster.connect()
    assert lost.queue(name).take()
    result = long.enqueue()
    app.work(concurrency=2, drain=True)
    assert result.get(0)
    app.close()


def test_only_a_job_that_still_runs_delays_a_suspect(
    cluster: Cluster, client: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    queue, started, end = client.queue(name), list[bytes](), threading.Event()

    def handle(job: Job) -> None:
        started.append(job.body)
        if job.body == b"long":
            end.wait(2 * WAIT)

    monkeypatch.setattr(_isolation, "DRAIN_MAX", 3600)
    queue.configure(attempts=2)
    for _ in range(2):
        queue.put("suspect")
    with cluster.connect() as lost:
        assert len(lost.queue(name).take(2)) == 2
        queue.put("long")
        with working(queue, handle, concurrency=3):
            try:
                until(lambda: started and waiting_takes(cluster, name))
                monkeypatch.setattr(_isolation, "now", lambda: now() + 3600)
                lost.close()
                until(lambda: started.count(b"suspect") == 2)
            finally:
                end.set()


def test_a_plain_worker_runs_a_suspect_alone(cluster: Cluster, client: Client, name: str) -> None:
    queue, started = client.queue(name), list[bytes]()
    ends = {it: threading.Event() for it in (b"before", b"suspect", b"after")}

    def hold(job: Job) -> None:
        started.append(job.body)
        ends[job.body].wait(WAIT)

    queue.put("suspect", attempts=2)
    with cluster.connect() as lost:
        assert lost.queue(name).take()
        queue.put("before")
        with working(queue, hold, concurrency=3):
            until(lambda: started and waiting_takes(cluster, name))
            lost.close()
            until(lambda: queue.stats().ready and not waiting_takes(cluster, name))
            queue.put("after")
            ends[b"before"].set()
            until(lambda: len(started) > 1)
            assert (started, queue.stats().ready) == ([b"before", b"suspect"], 1)
            ends[b"suspect"].set()
            until(lambda: b"after" in started)
            ends[b"after"].set()


@pytest.mark.parametrize("running", ["healthy", "suspect"])
@pytest.mark.parametrize("ending", ["stop", "cancel"])
def test_a_worker_ends_while_it_isolates(
    cluster: Cluster, client: Client, name: str, running: str, ending: str
) -> None:
    queue, started = client.queue(name), list[str]()

    async def hang(job: aio.Job) -> None:
        started.append(job.body.decode())
        await asyncio.Event().wait()

    def wait_for_isolation() -> None:
        until(lambda: started)
        lost.close()
        if running == "suspect":
            queue.put("healthy")
        until(lambda: queue.stats().ready and not waiting_takes(cluster, name))

    async def main() -> None:
        async with aio.connect(cluster.endpoints) as own:
            stop = asyncio.Event()
            work = own.queue(name).work(hang, concurrency=3, stop=stop, stop_timeout=0.1)
            worker = asyncio.create_task(work)
            await asyncio.to_thread(wait_for_isolation)
            (stop.set if ending == "stop" else worker.cancel)()
            assert (await asyncio.wait([worker], timeout=WAIT))[0]
            assert worker.cancelled() == (ending == "cancel")
            await asyncio.to_thread(until, lambda: queue.stats().ready == 2)

    queue.put("suspect", attempts=2)
    with cluster.connect() as lost:
        assert lost.queue(name).take()
        if running == "suspect":
            lost.close()
        else:
            queue.put("healthy")
        asyncio.run(main())
    assert started == [running]
    assert [it.attempts for it in queue.find()] == [1, 0]


def test_an_ordinary_retry_is_not_isolated(client: Client, name: str) -> None:
    queue, together = client.queue(name), threading.Barrier(2, timeout=WAIT)

    def meet(job: Job) -> int:
        if job.attempt < 3:
            raise ValueError("not yet")
        return together.wait()

    queue.configure(attempts=3, backoff=0.001, keep_result=600)
    numbers = [queue.put("x") for _ in range(2)]
    with working(queue, meet, concurrency=2):
        assert sorted(queue.result(it, wait=WAIT) for it in numbers) == [b"0", b"1"]


def lose_jobs(cluster: Cluster, name: str, count: int, times: int) -> None:
    """Returns once the jobs are ready again."""
    with cluster.connect() as client:
        (queue := client.queue(name)).configure(backoff=0.001)
        for _ in range(times):
            with cluster.connect() as lost:
                assert len(lost.queue(name).take(count)) == count
            until(lambda: queue.stats().ready == count)


def waiting_takes(cluster: Cluster, queue: str) -> int:
    [listed] = post(cluster.endpoints[0], "/v1/queue/list", queue=queue, with_idle=True)["queues"]
    return int(listed["waiting"])
