"""A job that crashes its process costs the jobs beside it no more than their spare attempts."""

import threading
from pathlib import Path

import pytest
from harness import WAIT, post, python, until, working

from conclave import Client, Job
from conclave.testing import Cluster

APP = """
import os, pathlib, signal, time
import conclave.tasks

app = conclave.tasks.App(queue="tasks", ttl=600)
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
    queue.configure(attempts=2, backoff=0.001)
    numbers = [queue.put(f'{{"task": "{it}"}}') for it in tasks]
    flags = "--processes", "1", "--concurrency", "4"
    with python(cluster, "-m", "conclave", "worker", "shop", *flags) as worker:
        until(is_finished)
        worker.terminate()
        assert worker.wait(WAIT) == 0
    assert [it.number for it in queue.find(dead_only=True)] == numbers[::2]


def put_suspects(cluster: Cluster, name: str, count: int) -> None:
    with cluster.connect() as client:
        client.queue(name).configure(backoff=0.001)
        for _ in range(count):
            client.queue(name).put("suspect")
    for _ in range(2):
        with cluster.connect() as lost:
            assert len(lost.queue(name).take(count)) == count


def test_other_jobs_flow_beside_a_suspect(cluster: Cluster, client: Client, name: str) -> None:
    queue, started, end = client.queue(name), list[bytes](), threading.Event()

    def handle(job: Job) -> None:
        started.append(job.body)
        end.wait(WAIT)

    put_suspects(cluster, name, 2)
    with working(queue, handle, concurrency=3):
        until(lambda: started)
        queue.put("healthy")
        until(lambda: b"healthy" in started)
        assert started == [b"suspect", b"healthy"]
        end.set()
        until(lambda: len(started) == 3)


def test_a_job_that_never_started_stays_a_suspect(
    cluster: Cluster, client: Client, name: str
) -> None:
    queue = client.queue(name)
    put_suspects(cluster, name, 1)
    job = queue.take(wait=WAIT)[0]._inner
    job._engine.post(job._abandon)
    assert queue.take(wait=WAIT)[0]._inner._taken["suspect"]
