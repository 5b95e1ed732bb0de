"""Celery's results and chords."""

import json
import math
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from celery import Celery, chord, signals
from celery.app.task import Context
from celery.exceptions import ChordError, ImproperlyConfigured
from celery.exceptions import TimeoutError as ResultTimeout
from celery_harness import Project
from harness import WAIT, Balancer, Proxy, post, until

from conclave.testing import Cluster


def lifetime(project: Project, key: str | bytes) -> int:
    """The TTL that the key's lease was granted with."""
    found = project.client.keys.get(key)
    assert found
    endpoint = project.settings["broker_url"].removeprefix("conclave://")
    return int(post(endpoint, "/v3/lease/timetolive", ID=found.lease)["grantedTTL"])


def start_chord(project: Project) -> tuple[Any, list[Any]]:
    """The result of a chord, and the requests that a worker would make of its two tasks."""
    result = chord([project.task("add", 1, 1), project.task("add", 2, 2)], project.task("total"))()
    requests = []
    for job in project.queue.take(2):
        message = json.loads(job.body)
        requests.append(Context(message["headers"], **json.loads(message["body"])[2]))
        job.complete()
    return result, requests


def finish(project: Project, request: Any) -> None:
    project.app.backend.mark_as_done(request.id, 1, request)


def chord_keys(project: Project, request: Any) -> list[bytes]:
    prefixes = (f"celery/results/{it}/{request.group}" for it in ("chord", "group"))
    return [it.key for prefix in prefixes for it in project.client.keys.scan(prefix)]


def test_results_expire_and_share_leases(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path) as project:
        backend, keys = project.app.backend, project.client.keys
        for number in range(20):
            backend.mark_as_done(f"{project.name}-{number}", number)
        leases = {it.lease for it in keys.scan(f"celery/results/task/{project.name}")}
        assert 0 not in leases and len(leases) < 5

        backend.mark_as_failure(f"{project.name}-7", ValueError())
        assert project.app.AsyncResult(f"{project.name}-7").get(WAIT) == 7
        backend.mark_as_failure(f"{project.name}-late", ValueError())
        backend.mark_as_retry(f"{project.name}-late", ValueError())
        assert project.app.AsyncResult(f"{project.name}-late").failed()
        project.app.AsyncResult(f"{project.name}-7").forget()
        with pytest.raises(ResultTimeout):
            project.app.AsyncResult(f"{project.name}-7").get(0.1)

        # What a new leader leaves of a lease that was nearly over.
        overdue = f"celery/results/leases/{int(time.time()) - 3600:011}"
        keys.put(overdue, "", ttl=86_400)
        # Only a new lease cleans up, and no other test shares one that ends so late.
        backend.expires = 1_000_000
        backend.mark_as_done(f"{project.name}-long", 1)
        assert not keys.get(overdue)
        backend.expires = 1
        backend.mark_as_done(project.name, 1)
        until(lambda: not keys.get(f"celery/results/task/{project.name}"))


def test_a_large_result_is_stored_in_pieces(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path) as project:
        backend, result = project.app.backend, project.app.AsyncResult(project.name)
        text, prefix = "".join(map(str, range(300_000))), "celery/results/pieces/task/"

        def pieces() -> list[int]:
            return [it.lease for it in project.client.keys.scan(prefix + project.name)]

        backend.store_result(result.id, f"{text}.", "PROGRESS")
        assert result.info == f"{text}."
        backend.mark_as_done(result.id, text)
        backend.mark_as_done(result.id, f"{text} again")
        assert result.get(WAIT) == text
        assert len(pieces()) == 4 and all(pieces())
        result.forget()
        assert not pieces()


def test_a_large_result_may_change_while_it_is_read(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read_then_overwrite(keys: list[bytes]) -> Any:
        monkeypatch.undo()
        values = backend._read(keys)
        backend.mark_as_done(project.name, 1)
        return values

    with Project(cluster.endpoints, tmp_path) as project:
        backend = project.app.backend
        backend.store_result(project.name, "x" * (2 << 20), "PROGRESS")
        monkeypatch.setattr(backend, "_read", read_then_overwrite)
        assert backend.get_state(project.name) == "SUCCESS"


def test_a_large_result_expires_after_its_chord(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path, result_expires=600) as project:
        _, (first, last) = start_chord(project)
        project.app.backend.mark_as_done(first.id, "x" * (2 << 20), first)
        finish(project, last)
        pieces = project.client.keys.scan(f"celery/results/pieces/task/{first.id}")
        assert pieces and all(lifetime(project, it.key) < 86_400 for it in pieces)


def test_a_generator_header_is_stored_like_a_list(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path) as project:
        header = (project.task("add", it, it) for it in range(5))
        sent = chord(header, project.task("total")).delay().parent
        ids = [job.headers["id"] for job in project.queue.take(9)]
        assert [it.id for it in project.app.GroupResult.restore(sent.id)] == ids
        size = project.client.keys.get(f"celery/results/chord/{sent.id}/size")
        assert size and size.value == b"5"


def test_a_chord_counts_each_task_once(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path, task_acks_late=True) as project:
        header = [project.task("note", it) for it in range(3)]
        result = chord(header, project.task("note")).delay()
        jobs = project.queue.take(3)
        for job in (jobs[0], jobs[0], jobs[1], jobs[2], jobs[2], jobs[0]):
            project.queue.put(job.body)
        for job in jobs:
            job.complete()
        project.worker()
        assert result.get(WAIT) == [0, 1, 2]
        until(project.is_drained)
        assert project.labels() == [0, 0, 1, 2, 2, 0, [0, 1, 2]]
        assert "Chord" not in project.log()


@pytest.mark.parametrize("skew", [-3600, 3600])
def test_expiry_ignores_the_local_clock(
    cluster: Cluster, tmp_path: Path, monkeypatch: Any, skew: int
) -> None:
    with Project(cluster.endpoints, tmp_path, result_expires=600) as project:
        clock = time.time
        monkeypatch.setattr(time, "time", lambda: clock() + skew)
        project.app.backend.mark_as_done(project.name, 1)
        key = project.client.keys.get(f"celery/results/task/{project.name}")
        index = project.client.keys.scan("celery/results/leases/")
        [end] = [int(it.key[-11:]) for it in index if key and it.lease == key.lease]
        assert 500 < end - clock() < 700


def test_waiting_for_several_results_reads_them_once(cluster: Cluster, tmp_path: Path) -> None:
    with Proxy(cluster.endpoints[0]) as proxy, Project([proxy.endpoint], tmp_path) as project:
        backend, ids = project.app.backend, [f"{project.name}-{it}" for it in range(4)]
        backend.mark_as_done(ids[0], 0)
        assert list(dict(backend.get_many(ids, WAIT, max_iterations=1))) == ids[:1]
        assert list(dict(backend.get_many(ids, WAIT, 0.01, max_iterations=3))) == ids[:1]

        results = backend.get_many(ids, WAIT, 0.01)
        assert next(results)[0] == ids[0]
        backend.mark_as_done(f"{ids[1]}-other", 0)
        backend.mark_as_started(ids[3])
        for task_id in (ids[2], ids[1], ids[3]):
            backend.mark_as_done(task_id, 0)
        proxy.reject.add(b"/v3/kv/txn")
        assert sorted(task_id for task_id, _ in results) == ids[1:]


@pytest.mark.parametrize("is_large", [False, True], ids=["small", "large"])
def test_only_a_large_group_receives_other_results(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_large: bool
) -> None:
    monkeypatch.setattr("conclave.celery._backend.WATCHES_MAX", 1 if is_large else 2)
    with Project(cluster.endpoints, tmp_path) as project:
        backend, ids = project.app.backend, [f"{project.name}-{it}" for it in "abc"]
        keys = list(map(backend.get_key_for_task, ids))
        changes = backend._changes({keys[0]: "", keys[2]: ""}, math.inf, math.inf, WAIT, None)
        assert [next(changes), next(changes)] == [(keys[0], None), (keys[2], None)]
        backend.mark_as_done(ids[1], 0)
        backend.mark_as_done(ids[2], 0)
        assert next(changes)[0] == keys[1 if is_large else 2]
        changes.close()


def test_a_wait_for_several_results_survives_a_lost_connection(
    cluster: Cluster, tmp_path: Path
) -> None:
    with Balancer(cluster.endpoints) as front, Project([front.endpoint], tmp_path) as project:
        backend, ids = project.app.backend, [f"{project.name}-{it}" for it in range(3)]
        backend.mark_as_done(ids[0], 0)
        results = backend.get_many(ids, WAIT)
        assert next(results)[0] == ids[0]
        for task_id in (ids[2], ids[1]):
            backend.mark_as_done(task_id, 0)
            assert next(results)[0] == task_id
            for connection in list(front.connections):
                with suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)


def test_chord_data_outlives_results_until_the_end(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path, result_expires=600) as project:
        _, (first, last) = start_chord(project)
        finish(project, first)
        result_key = f"celery/results/task/{first.id}"
        assert lifetime(project, result_key) > 86_400
        assert all(lifetime(project, it) > 86_400 for it in chord_keys(project, first))
        finish(project, last)
        assert project.queue.stats().ready == 1
        assert lifetime(project, result_key) < 86_400
        assert project.app.AsyncResult(first.id).result == 1


def test_a_chord_leaves_nothing_permanent(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path, result_expires=None) as project:
        result, requests = start_chord(project)
        # As for a group at the end of a chain in the header, whose ID may be the chord's.
        for group_id in (requests[0].group, f"{requests[0].group}-inner"):
            project.app.backend.set_chord_size(group_id, 1)
        for request in requests * 2:
            finish(project, request)
        [marker] = chord_keys(project, requests[0])
        assert lifetime(project, marker) > 0
        assert (project.queue.stats().ready, result.state) == (1, "PENDING")


def test_an_expired_chord_fails(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path) as project:
        result, (first, last) = start_chord(project)
        finish(project, first)
        for key in chord_keys(project, first):
            project.client.keys.delete(key)
        finish(project, last)
        assert isinstance(result.result, ChordError)


@pytest.mark.parametrize("has_host", [False, True])
def test_a_prefix_for_the_broker_alone_is_rejected(cluster: Cluster, has_host: bool) -> None:
    def state(**results: str) -> object:
        url = f"conclave://{cluster.endpoints[0]}"
        app = Celery(broker=url, backend=url if has_host else "conclave://", set_as_current=False)
        app.conf.broker_transport_options = {"global_keyprefix": "staging:"}
        app.conf.result_backend_transport_options = results
        return app.AsyncResult("unknown").state

    with pytest.raises(ImproperlyConfigured, match="does not apply to results"):
        state()
    assert state(global_keyprefix="") == state(global_keyprefix="staging:") == "PENDING"


def test_overlapping_runs_send_one_chord_body(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path) as project, ThreadPoolExecutor() as threads:
        result, (first, last) = start_chord(project)
        finish(project, first)
        overlapping, is_sending = list[Any](), threading.Event()

        def overlap(**_: object) -> None:
            if not is_sending.is_set():
                is_sending.set()
                overlapping.append(threads.submit(finish, project, last))
                # The other run must neither send the body nor rely on this one, which may die.
                with pytest.raises(TimeoutError):
                    overlapping[0].result(0.5)
                overlapping.append("waited")

        signals.before_task_publish.connect(overlap)
        try:
            finish(project, last)
        finally:
            signals.before_task_publish.disconnect(overlap)
        overlapping[0].result(WAIT)
        assert overlapping[1:] == ["waited"]
        assert (project.queue.stats().ready, result.state) == (1, "PENDING")
