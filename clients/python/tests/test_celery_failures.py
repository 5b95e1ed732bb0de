"""Celery while time passes, and workers and members fail."""

import os
import signal
import subprocess
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from celery import chord
from celery.exceptions import BackendError
from celery.result import ResultSet
from celery_harness import Project, kill, stop
from harness import WAIT, Proxy, cli, free_port, leader, post, server, until
from kombu.exceptions import OperationalError

from conclave import DeadlineExceeded, SessionLost, Unavailable, deadline
from conclave._claims import Claims
from conclave._clock import now
from conclave._transport import Transport
from conclave.testing import Cluster

TASKS = int(os.environ.get("CONCLAVE_CELERY_TASKS", "300"))
TTL = 3
LATE = {"task_acks_late": True, "broker_transport_options": {"ttl": TTL}}


def failed_attempts(cluster: Cluster, queue: str) -> int:
    [listed] = post(cluster.endpoints[0], "/v1/queue/list", queue=queue, with_idle=True)["queues"]
    return int(listed["totals"]["failed"])


def labels_of_long_tasks(cluster: Cluster, directory: Path) -> list[str] | None:
    """None if a worker was starved, and so rightly lost so short a session."""
    directory.mkdir()
    with Project(cluster.endpoints, directory, worker_prefetch_multiplier=1, **LATE) as project:
        project.worker("solo", "-c1")
        project.worker("prefork")
        results = [project.task("note", "delayed").apply_async(countdown=5 * TTL)]
        assert project.queue.stats().delayed == 1
        results += [project.task("note", it, 5 * TTL).delay() for it in ("first", "second")]
        for result in results:
            result.get(2 * WAIT)
        until(project.is_drained)
        return None if "Connection to broker lost" in project.log() else sorted(project.labels())


@pytest.mark.timeout(400)
def test_a_long_task_and_a_long_countdown_run_once(cluster: Cluster, tmp_path: Path) -> None:
    tries = (labels_of_long_tasks(cluster, tmp_path / str(it)) for it in range(4))
    assert next(filter(None, tries), None) == ["delayed", "first", "second"]


@pytest.mark.parametrize("routed", [False, True])
def test_a_repeated_publish_enqueues_once(cluster: Cluster, tmp_path: Path, routed: bool) -> None:
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        Project([proxy.endpoint], tmp_path, with_exchanges=True) as project,
        ThreadPoolExecutor() as threads,
    ):
        name, options = project.name, {"task_id": "reused"}
        names = [f"{name}.feeds", f"{name}.images"] if routed else [name]
        if routed:
            options |= {"exchange": f"{name}.topics", "routing_key": "feed.image"}
        queues = [project.client.queue(it) for it in names]
        with project.app.connection_for_write() as connection:
            for it in names:
                project.app.amqp.queues[it](connection.default_channel).declare()
            client = connection.transport.conclave
            session = client._engine.block(client.session())

        proxy.cut, proxy.hold = True, {b"/v1/queue/put"}
        sending = threads.submit(project.task("add", 1, 1).apply_async, **options)
        assert proxy.holding.wait(WAIT)
        for queue in queues:
            queue.take(wait=WAIT)[0].complete()
        post(cluster.endpoints[0], "/v3/lease/revoke", ID=session.id)
        proxy.resume.set()
        sending.result(WAIT)
        assert {it.stats().ready for it in queues} == {0}
        project.task("add", 1, 1).apply_async(**options)
        assert {it.stats().ready for it in queues} == {1}


def test_revoke_waits_for_the_cluster(cluster: Cluster, tmp_path: Path) -> None:
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        Project([proxy.endpoint], tmp_path) as project,
        project.app.connection_for_read() as connection,
        ThreadPoolExecutor() as threads,
    ):
        project.app.control.mailbox.get_queue("listener")(connection.default_channel).declare()
        proxy.hold.add(b"/v3/kv/put")
        revoking = threads.submit(project.app.control.revoke, "task")
        assert proxy.holding.wait(WAIT)
        assert not revoking.done()
        proxy.resume.set()
        revoking.result(WAIT)


@pytest.mark.parametrize("pool", ["prefork", "threads", "solo"])
def test_a_warm_shutdown_uses_no_attempts(cluster: Cluster, tmp_path: Path, pool: str) -> None:
    with Project(cluster.endpoints, tmp_path, task_acks_late=True) as project:
        running = 1 if pool == "solo" else 2
        for number in range(12):
            project.task(*(("block", "go") if number < running else ("note", number))).delay()
        worker = project.worker(pool)
        until(lambda: len(project.runs()) == running and project.queue.stats().claimed >= 4)
        if pool == "prefork":
            # At a shutdown, Celery forgets a task whose start a child has not reported yet.
            inspect = project.app.control.inspect(["w0@test"], timeout=WAIT)
            until(lambda: len(inspect.active()["w0@test"]) == running)
        worker.terminate()
        until(lambda: "Warm shutdown" in project.log())
        (tmp_path / "go").touch()
        assert worker.wait(WAIT) == 0
        assert project.queue.stats().ready == 12 - len(project.runs())
        assert failed_attempts(cluster, project.name) == 0


def test_an_ack_does_not_come_back_as_an_event(cluster: Cluster, tmp_path: Path) -> None:
    with (
        Project(cluster.endpoints, tmp_path) as project,
        project.app.connection() as connection,
        mock.patch.object(Claims, "_on_ended") as on_ended,
    ):
        for _ in range(2):
            project.task("add", 1, 1).delay()
        messages = [connection.default_channel.basic_get(project.name) for _ in range(2)]
        messages[0].ack()
        until(lambda: project.queue.stats().claimed == 1)
        (cancelled,) = project.queue.cancel_matching(body_contains="add").changed
        until(lambda: on_ended.called)
        assert [int(it.args[0][0]) for it in on_ended.call_args_list] == [cancelled]


def test_an_early_ack_is_final(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path, broker_transport_options={"ttl": TTL}) as project:
        project.task("block", "never").delay()
        prefetched = project.task("note", "prefetched").delay()
        worker = project.worker("prefork", "-c1")
        until(lambda: project.runs() and project.queue.stats().claimed == 1)
        kill(worker)
        [job] = project.queue.take(2, wait=WAIT)
        assert job.headers["id"] == prefetched.id
        job.complete()
        assert project.is_drained()


def test_a_lost_session_drops_prefetched_tasks(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path, broker_transport_options={"ttl": TTL}) as project:
        project.task("block", "go").delay()
        project.task("note", "prefetched").delay()
        worker = project.worker("prefork", "-c1")
        until(lambda: project.runs() and project.queue.stats().claimed == 1)
        os.killpg(worker.pid, signal.SIGSTOP)
        [job] = project.queue.take(wait=WAIT)
        job.complete()
        os.killpg(worker.pid, signal.SIGCONT)
        until(lambda: "Connection to broker lost" in project.log())
        (tmp_path / "go").touch()
        project.task("note", "next").delay().get(WAIT)
        assert project.labels() == ["go", "next"]


def test_a_task_that_kills_its_process_ends_up_dead(cluster: Cluster, tmp_path: Path) -> None:
    settings = LATE | {"task_reject_on_worker_lost": True, "worker_lost_wait": 0.1}
    with Project(cluster.endpoints, tmp_path, **settings) as project:
        project.queue.configure(attempts=2, backoff=0.01)
        project.task("crash").delay()
        assert project.start("worker", "-Psolo", "--without-mingle").wait(WAIT) == -signal.SIGKILL
        project.worker("prefork")
        until(lambda: project.queue.stats().dead)
        assert [run["redelivered"] for run in project.runs()] == [False, True]


def test_a_crash_in_the_prefork_pool_spares_other_tasks(cluster: Cluster, tmp_path: Path) -> None:
    settings = {"task_acks_late": True, "task_reject_on_worker_lost": True, "worker_lost_wait": 0.1}
    with Project(cluster.endpoints, tmp_path, **settings) as project:
        project.queue.configure(attempts=1)
        results = [project.task("block", "go").delay()]
        project.task("crash").delay()
        results += [project.task("note", it).delay() for it in range(3)]
        project.worker("prefork")
        until(lambda: project.queue.stats().dead)
        (tmp_path / "go").touch()
        assert [it.get(WAIT) for it in results] == ["go", 0, 1, 2]


@pytest.mark.parametrize("report", ["ack", "reject"])
def test_the_report_of_a_cancelled_task_frees_its_place(
    cluster: Cluster, tmp_path: Path, report: str
) -> None:
    with Project(cluster.endpoints, tmp_path) as project, project.app.connection() as connection:
        project.queue.configure(concurrency=1)
        for label in "ab":
            project.task("note", label).delay()
        message = connection.default_channel.basic_get(project.name)
        project.queue.cancel_matching(headers={"id": message.headers["id"]})
        assert project.queue.stats().stopping == 1
        getattr(message, report)()
        # Less than the 30 s after which the cluster frees it anyway.
        assert project.queue.take(wait=20)


def test_a_worker_prefetches_no_second_suspect(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path, task_acks_late=True) as project:
        project.queue.configure(attempts=2)
        for label in "ab":
            project.task("block", label).delay()
        with cluster.connect() as lost:
            assert len(lost.queue(project.name).take(2)) == 2
        until(lambda: project.queue.stats().ready == 2)
        project.worker("prefork")
        until(project.runs)
        project.task("note", "healthy").delay().get(WAIT)
        assert (project.queue.stats().ready, project.labels()) == (1, ["a", "healthy"])
        (tmp_path / "a").touch()
        until(lambda: "b" in project.labels())


def test_a_refusal_does_not_end_a_worker(tmp_path: Path) -> None:
    with Cluster() as cluster:
        for user in ("root", "ann"):
            adding = [cluster.binary, "user", "add", user]
            subprocess.run(adding, input=b"pw", env=cluster.environment, check=True, timeout=WAIT)
        settings = {
            "broker_url": f"conclave://ann:pw@{cluster.endpoints[0]}",
            "task_default_queue": "allowed",
            "task_ignore_result": True,
            "result_backend_transport_options": {"global_keyprefix": "forbidden"},
        }
        for setup in (
            "user grant root root",
            "role add celery",
            "role grant celery readwrite --queue allowed",
            "role grant celery readwrite --prefix celery/",
            "user grant ann celery",
            "auth enable",
        ):
            cli(cluster, *setup.split())
        with Project(cluster.endpoints, tmp_path, **settings) as project:
            worker = project.worker("prefork")
            project.app.control.add_consumer("forbidden")
            until(lambda: "failed to claim tasks of the queue 'forbidden'" in project.log())
            project.task("unknown").delay()
            until(lambda: "failed to store the state of task" in project.log())
            project.task("note", "after").delay()
            until(project.runs)
            stop(worker)
            assert "abandoning session" not in project.log()


def test_an_outage_blocks_neither_a_publish_nor_a_stop(cluster: Cluster, tmp_path: Path) -> None:
    port, settings = free_port(), {"broker_transport_options": {"ttl": 600}}
    settings["result_backend_transport_options"] = {"timeout": 3}
    with Project([f"127.0.0.1:{port}"], tmp_path, **settings) as project:
        with server(cluster.binary, tmp_path / "data", port):
            worker = project.worker("prefork")
            project.task("block", "go").delay()
            project.task("block", "never").apply_async(time_limit=3)
            until(lambda: len(project.runs()) == 2)
        (tmp_path / "go").touch()
        with pytest.raises(OperationalError):
            project.task("add", 1, 1).apply_async(retry=False)
        until(lambda: "Hard time limit" in project.log())
        stop(worker)


@pytest.mark.parametrize("loses_session", [False, True])
@pytest.mark.parametrize(("options", "tries"), [({}, 4), ({"retry_policy": {"max_retries": 1}}, 2)])
def test_a_publish_makes_only_the_tries_of_its_policy(
    cluster: Cluster, tmp_path: Path, loses_session: bool, options: dict[str, object], tries: int
) -> None:
    missed: list[float] = []

    async def miss_deadline(_: object, end: float, work: Any) -> object:
        if not loses_session and work.__name__ == "session":
            return await work
        work.close()
        missed.append(end - now())
        # What kombu does when another thread publishes with a policy of its own.
        shared_options["max_retries"] = 0
        raise DeadlineExceeded("the cluster is down")

    with Project(cluster.endpoints, tmp_path, broker_connection_timeout=600) as project:
        shared_options = project.app.producer_pool.connections.connection.transport_options
        for _ in range(2):
            project.task("add", 1, 1).delay()
            missed.clear()
            with (
                mock.patch.object(Transport, "within", miss_deadline),
                pytest.raises(OperationalError),
            ):
                project.task("add", 1, 1).apply_async(timeout=0.4, **options)
            assert len(missed) == tries and max(missed) <= 0.4


def test_an_outage_fails_the_calls_of_a_web_request(cluster: Cluster, tmp_path: Path) -> None:
    port, settings = free_port(), {"result_backend_transport_options": {"timeout": 1}}
    with Project([f"127.0.0.1:{port}"], tmp_path, **settings) as project:
        with server(cluster.binary, tmp_path / "data", port):
            project.app.control.revoke("before")
        with pytest.raises(OperationalError):
            project.app.control.revoke("during")
        with pytest.raises(Unavailable):
            project.app.backend.store_result("during", None, "SENT")


def test_an_outage_fails_the_backend_with_celerys_error(cluster: Cluster, tmp_path: Path) -> None:
    settings = {"result_backend_transport_options": {"timeout": 0.3}}
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        Project([proxy.endpoint], tmp_path, **settings) as project,
    ):
        proxy.reject.add(b"/v3/kv/txn")
        result = project.app.AsyncResult("task")
        for call in (result.ready, result.forget, lambda: project.app.GroupResult.restore("group")):
            with pytest.raises(BackendError) as raised:
                call()
            assert isinstance(raised.value, OperationalError)
            assert isinstance(raised.value, Unavailable)


@pytest.mark.parametrize("path", [b"/v1/queue/list", b"/v1/queue/purge"])
def test_an_outage_fails_a_purge_with_kombus_error(
    cluster: Cluster, tmp_path: Path, path: bytes
) -> None:
    settings = {"broker_connection_timeout": 1, "broker_transport_options": {"timeout": 1}}
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        Project([proxy.endpoint], tmp_path, **settings) as project,
    ):
        proxy.reject.add(path)
        with pytest.raises(OperationalError):
            project.app.control.purge()


def test_a_deadline_keeps_its_error(cluster: Cluster, tmp_path: Path) -> None:
    with Proxy(cluster.endpoints[0]) as proxy, Project([proxy.endpoint], tmp_path) as project:
        proxy.reject.update([b"/v3/kv/txn", b"/v1/queue/list"])
        for call in (project.app.AsyncResult("task").ready, project.app.control.purge):
            with pytest.raises(DeadlineExceeded), deadline(1):
                call()


def test_a_lost_session_keeps_its_error(cluster: Cluster, tmp_path: Path) -> None:
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        Project([proxy.endpoint], tmp_path) as project,
        project.app.connection_for_read() as connection,
        ThreadPoolExecutor() as threads,
    ):
        channel, client = connection.default_channel, connection.transport.conclave
        session = client._engine.block(client.session())
        proxy.cut, proxy.hold = True, {b"/v1/queue/take"}
        getting = threads.submit(channel.basic_get, project.name)
        assert proxy.holding.wait(WAIT)
        post(cluster.endpoints[0], "/v3/lease/revoke", ID=session.id)
        proxy.resume.set()
        with pytest.raises(SessionLost) as raised:
            getting.result(WAIT)
        assert isinstance(raised.value, OperationalError)


def test_an_outage_fails_a_ping_with_kombus_error(cluster: Cluster, tmp_path: Path) -> None:
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        Project([proxy.endpoint], tmp_path) as project,
    ):
        proxy.reject.add(b"/v3/kv/put")
        with pytest.raises(OperationalError):
            project.app.control.ping()


@pytest.mark.parametrize("pool", ["prefork", "threads", "solo", "gevent"])
def test_a_task_whose_result_is_not_stored_runs_again(
    cluster: Cluster, tmp_path: Path, pool: str
) -> None:
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        Project(cluster.endpoints, tmp_path, task_acks_late=True) as project,
    ):
        result = chord([project.task("block", "go")], project.task("note")).delay()
        project.queue.configure(backoff=0.01)
        project.settings |= {
            "result_backend": f"conclave://{proxy.endpoint}",
            "result_backend_transport_options": {"timeout": 1},
        }
        proxy.reject.add(b"/v3/kv/txn")
        worker = project.worker(pool)
        until(project.runs)
        if pool == "prefork":
            # At a shutdown, Celery forgets a task whose start a child has not reported yet.
            inspect = project.app.control.inspect(["w0@test"], timeout=WAIT)
            until(lambda: inspect.active()["w0@test"])
        worker.terminate()
        until(lambda: "Warm shutdown" in project.log())
        (tmp_path / "go").touch()
        assert worker.wait(WAIT) == 0
        assert result.parent.results[0].state == "PENDING"
        assert not project.is_drained()
        proxy.reject.clear()
        project.worker()
        assert result.get(WAIT) == ["go"]


@pytest.mark.parametrize(("pool", "canvas"), [("prefork", "chord"), ("threads", "chain")])
def test_a_task_whose_successor_is_not_sent_runs_again(
    cluster: Cluster, tmp_path: Path, pool: str, canvas: str
) -> None:
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        Project([proxy.endpoint], tmp_path, task_acks_late=True) as project,
    ):
        project.queue.configure(backoff=0.01)
        first, last = project.task("note", "first"), project.task("add", 1, 1).set(immutable=True)
        result = (chord([first], last) if canvas == "chord" else first | last).delay()
        project.settings |= {
            "task_publish_retry": False,
            "broker_connection_timeout": 2,
            "broker_transport_options": {"timeout": 2},
        }
        proxy.reject.add(b"/v1/queue/put")
        project.worker(pool)
        until(lambda: len(project.runs()) > 1)
        proxy.reject.clear()

        def is_ready_without_claim() -> bool:
            # A failed run's right to end the chord would last for a minute.
            for key in project.client.keys.scan(f"celery/results/chord/{result.parent.id}.end"):
                project.client.keys.delete(key.key)
            return bool(result.ready())

        until(is_ready_without_claim)
        assert result.get(WAIT) == 2


def test_a_task_whose_next_chord_cannot_start_runs_again(cluster: Cluster, tmp_path: Path) -> None:
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        Project(cluster.endpoints, tmp_path, task_acks_late=True) as project,
    ):
        project.queue.configure(backoff=0.01)
        header = [project.task("add", 1, it).set(immutable=True) for it in (1, 2)]
        result = (project.task("note", "first") | chord(header, project.task("note"))).delay()
        project.settings |= {
            "result_backend": f"conclave://{proxy.endpoint}",
            "result_backend_transport_options": {"timeout": 1},
        }
        proxy.reject.add(b"/v3/kv/txn")
        project.worker("threads")
        until(lambda: len(project.runs()) > 1)
        proxy.reject.clear()
        assert result.get(WAIT) == [2, 3]


def test_a_task_waits_longer_to_continue_its_chain(cluster: Cluster, tmp_path: Path) -> None:
    settings = {"task_publish_retry": False, "task_ignore_result": True}
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        Project([proxy.endpoint], tmp_path, **settings) as project,
    ):
        project.worker()
        (project.task("block", "go") | project.task("note", "next").set(immutable=True)).delay()
        until(project.runs)
        proxy.reject.add(b"/v1/queue/put")
        (tmp_path / "go").touch()
        until(lambda: proxy.rejected)
        time.sleep(project.app.conf.broker_connection_timeout + 1)
        proxy.reject.clear()
        until(lambda: "next" in project.labels())
        assert "raised unexpected" not in project.log()


@pytest.mark.parametrize("pool", ["prefork", "gevent"])
def test_a_worker_outlasts_an_outage(cluster: Cluster, tmp_path: Path, pool: str) -> None:
    port = free_port()
    with Project([f"127.0.0.1:{port}"], tmp_path, **LATE) as project:
        with server(cluster.binary, tmp_path / "data", port):
            worker = project.worker(pool)
            running = project.task("block", "go").delay()
            until(project.runs)
        until(lambda: "Connection to broker lost" in project.log())
        (tmp_path / "go").touch()
        with pytest.raises(OperationalError):
            project.task("add", 1, 1).apply_async(retry=False, timeout=0.5)
        with server(cluster.binary, tmp_path / "data", port):
            assert running.get(WAIT) == "go"
            assert project.task("add", 1, 2).delay().get(WAIT) == 3
            until(lambda: project.app.control.ping(limit=1))
            until(project.is_drained)
            stop(worker)


@pytest.mark.timeout(90 + TASKS // 10)
def test_no_task_is_lost_or_repeated_while_workers_and_the_leader_die(tmp_path: Path) -> None:
    # The sessions of the surviving workers must outlast an election on a loaded machine.
    settings = LATE | {"broker_transport_options": {"ttl": 10}}
    with Cluster(3) as cluster, Project(cluster.endpoints, tmp_path, **settings) as project:
        workers, killed = [project.worker("prefork"), project.worker("threads")], set[int]()
        with ThreadPoolExecutor(4) as producers:
            sent = producers.map(lambda it: project.task("note", it, 0.02).delay(), range(TASKS))
            for step, pool in enumerate(["solo", "prefork", "threads"], 1):
                until(lambda: len(project.runs()) >= step * TASKS // 5)  # noqa: B023
                if step == 1:
                    os.kill(cluster.pids[leader(cluster)], signal.SIGKILL)
                killed.add(workers[0].pid)
                kill(workers.pop(0))
                workers.append(project.worker(pool))
            results = ResultSet(list(sent), app=project.app)
        assert results.get(WAIT + TASKS / 20) == list(range(TASKS))
        until(project.is_drained)

        runs = defaultdict(list)
        for run in project.runs():
            runs[run["label"]].append(run["worker"])
        assert runs.keys() == set(range(TASKS))
        assert all(set(pids[:-1]) <= killed for pids in runs.values())
        repeated = sum(len(pids) > 1 for pids in runs.values())
        (tmp_path / "log").write_text(f"{TASKS} tasks, {repeated} repeated after a kill")


def test_a_task_waits_for_space_but_its_worker_does_not(tmp_path: Path) -> None:
    with Cluster() as cluster, Project(cluster.endpoints, tmp_path) as project:
        endpoint = cluster.endpoints[0]
        member = post(endpoint, "/v3/maintenance/status")["leader"]
        alarm = {"memberID": member, "alarm": "NOSPACE"}
        worker = project.worker("prefork")
        project.queue.configure(paused=True)
        project.task("add", 1, 1).apply_async(expires=0.001)
        result = project.task("add", 4, 4).delay()
        post(endpoint, "/v3/maintenance/alarm", action="ACTIVATE", **alarm)
        project.queue.configure(paused=False)
        until(lambda: "out of space" in project.log())
        post(endpoint, "/v3/maintenance/alarm", action="DEACTIVATE", **alarm)
        assert result.get(WAIT) == 8
        assert "failed to store the state REVOKED" in project.log()
        stop(worker)
