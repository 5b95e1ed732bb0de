"""A task that crashes its process costs the tasks beside it no more than their spare attempts."""

import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness import WAIT, post, python, until

from conclave import Client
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

    queue.configure(backoff=0.001)
    queue.put('{"task": "hold", "args": {"label": "suspect"}}', attempts=attempts)
    for _ in range(losses):
        with cluster.connect() as lost:
            assert lost.queue(name).take(wait=WAIT)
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


def test_one_lost_worker_isolates_nothing(cluster: Cluster, client: Client, name: str) -> None:
    app, together = App(cluster.endpoints), threading.Barrier(2, timeout=WAIT)

    @app.task(queue=name)
    def meet() -> int:
        return together.wait()

    results = [meet.enqueue() for _ in range(2)]
    with cluster.connect() as lost:
        assert len(lost.queue(name).take(2)) == 2
    app.work(concurrency=2, drain=True)
    assert sorted(it.get(0) for it in results) == [0, 1]
    app.close()


def waiting_takes(cluster: Cluster, queue: str) -> int:
    [listed] = post(cluster.endpoints[0], "/v1/queue/list", queue=queue, with_idle=True)["queues"]
    return int(listed["waiting"])
