"""Celery's features, with real workers."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from celery import Celery, chain, chord, group
from celery.exceptions import ChordError, ImproperlyConfigured, TaskRevokedError
from celery_harness import Project, kill, stop
from harness import WAIT, cli, post, run, until
from kombu import Exchange, Queue

from conclave.testing import Cluster

TUTORIAL = """
from celery import Celery

app = Celery("tasks", broker="conclave://", backend="conclave://")
app.conf.broker_transport = "conclave.celery:Transport"

@app.task
def add(x, y):
    return x + y
"""


def test_the_tutorial_runs_with_tls_and_a_user(tmp_path: Path) -> None:
    (tmp_path / "tasks.py").write_text(TUTORIAL)
    with Cluster(tls=True) as cluster:
        for user in ("root", "ann"):
            adding = [cluster.binary, "user", "add", user]
            subprocess.run(adding, input=b"p@ss", env=cluster.environment, check=True, timeout=WAIT)
        for setup in (
            "user grant root root",
            "role add celery",
            "role grant celery readwrite --queue celery",
            "role grant celery readwrite --prefix celery/",
            "user grant ann celery",
            "auth enable",
        ):
            cli(cluster, *setup.split())
        url = f"conclaves://ann:p%40ss@{cluster.endpoints[0].removeprefix('https://')}"
        environment = os.environ | cluster.environment | {"CELERY_BROKER_URL": url}

        def output(*arguments: str) -> str:
            command = [sys.executable, *arguments]
            return subprocess.check_output(
                command, cwd=tmp_path, env=environment, text=True, timeout=WAIT
            )

        command = [sys.executable, "-m", "celery", "-A", "tasks", "worker", "-c1", "-lINFO"]
        with open(tmp_path / "log", "wb") as log:
            worker = subprocess.Popen(
                command,
                cwd=tmp_path,
                env=environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        try:
            calls = (
                "print(add.delay(4, 4).get(30), app.control.inspect(limit=1, timeout=30).stats())"
            )
            printed = output("-c", f"from tasks import add, app; {calls}")
            stop(worker)
        finally:
            kill(worker)
    logged = (tmp_path / "log").read_text()
    assert printed.startswith("8 ") and "'transport': 'conclave" in printed
    assert "mingle: all alone" in logged and "ERROR" not in logged
    assert "p%40ss" not in printed + logged and "p@ss" not in printed + logged


def test_the_base_package_does_not_import_celery(cluster: Cluster) -> None:
    program = "import conclave, sys; print({'celery', 'kombu'} & sys.modules.keys())"
    assert run(cluster, program) == "set()"


def test_only_conclave_urls_name_endpoints(cluster: Cluster, monkeypatch: Any) -> None:
    def connect(url: str | None, **settings: object) -> None:
        app = Celery(broker=url, set_as_current=False)
        app.conf.update(settings, broker_transport="conclave.celery:Transport")
        with app.connection_for_write() as connection:
            connection.connect()

    host = cluster.endpoints[0]
    for url in (f"amqp://guest:secret@{host}//", f"redis://{host}", f"conclave://{host}/0"):
        with pytest.raises(ImproperlyConfigured, match="is not conclave://") as rejection:
            connect(url)
        assert "secret" not in str(rejection.value)
    with pytest.raises(ImproperlyConfigured, match="broker_use_ssl"):
        connect(f"conclave://{host}", broker_use_ssl=True)
    for option in ("password", "token"):
        with pytest.raises(ImproperlyConfigured, match="inspect stats"):
            connect(f"conclave://{host}", broker_transport_options={option: "secret"})
    with pytest.raises(ImproperlyConfigured, match="global_keyprefix"):
        connect(f"conclave://{host}", broker_transport_options={"global_keyprefix": 1})
    connect(f"conclave://{host};conclave://{host}")
    monkeypatch.setenv("CONCLAVE_ENDPOINTS", host)
    connect(None)
    monkeypatch.delenv("CONCLAVE_ENDPOINTS")
    with pytest.raises(ImproperlyConfigured, match="CONCLAVE_ENDPOINTS"):
        connect(None)


@pytest.mark.parametrize("pool", ["prefork", "threads", "solo", "gevent"])
def test_canvas(cluster: Cluster, tmp_path: Path, pool: str) -> None:
    with Project(cluster.endpoints, tmp_path, task_acks_late=True) as project:
        worker, task = project.worker(pool), project.task

        def adds(count: int) -> Any:
            return group(task("add", it, it) for it in range(count))

        def result(signature: Any) -> Any:
            # Only a watch can end this wait in time.
            return signature.delay().get(2 * WAIT, interval=2 * WAIT)

        assert result(chain(task("add", 1, 2), task("add", 3), task("add", 4))) == 10
        assert result(adds(5)) == [0, 2, 4, 6, 8]
        assert result(chord(adds(30), task("total"))) == 870
        assert result(chord([], task("total"))) == 0
        inner = [adds(3) | task("total"), task("add", 1, 1) | task("add", 1)]
        assert result(chord(inner, task("total")) | task("add", 1)) == 10
        fans_out = task("add", 1, 1) | group(task("add", 1), task("add", 2))
        assert result(chord([fans_out, task("add", 5, 5)], task("total"))) == 17
        replaced = task("replace", adds(3) | task("total"))
        assert result(chord([replaced, task("add", 1, 1)], task("total"))) == 8
        extended = task("extend", task("extend", task("add", 1, 1)), adds(3) | task("total"))
        added = result(chord([extended, task("add", 4, 5)], task("note")))
        assert added[:2] == [0, 9] and sorted(added[2:]) == [0, 2, 6]
        assert result(task("flaky", 2)) == 2
        with pytest.raises(ValueError, match="not yet"):
            result(task("flaky", 3) | task("add", 1))
        failing = chord([task("flaky", 3), task("add", 1, 1)], task("total")).delay()
        with pytest.raises(ValueError, match="not yet"):
            failing.get(2 * WAIT, interval=2 * WAIT)
        with pytest.raises(ChordError, match=f"Dependency {failing.parent[0].id} raised"):
            failing.get(WAIT, follow_parents=False)
        assert project.app.control.ping(timeout=WAIT, limit=1) == [{"w0@test": {"ok": "pong"}}]
        stop(worker)
        assert project.is_drained()


def test_a_generator_header_starts_before_it_ends(cluster: Cluster, tmp_path: Path) -> None:
    def header() -> Iterator[Any]:
        yield from (task("note", it) for it in range(5))
        until(lambda: len(project.runs()) >= 2)
        yield task("add", 1, 1) | task("add", 3)
        yield chord([task("add", 1, 2), task("add", 1, 2)], task("total"))
        yield task("extend", task("note", 7))

    with Project(cluster.endpoints, tmp_path) as project:
        task = project.task
        project.worker()
        assert chord(header(), task("note")).delay().get(WAIT) == [0, 1, 2, 3, 4, 5, 6, 0, 7]


def test_long_lists_need_not_fit_in_one_key(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path) as project:
        project.worker()
        ids = [f"{project.name}-{it}-{'x' * 15_000}" for it in range(110)]
        header = [project.task("add", 1, 1).set(task_id=it) for it in ids]
        assert chord(header, project.task("total")).delay().get(WAIT) == 220

        text = "".join(map(str, range(300_000)))
        call = {"arguments": {"text": text}, "reply": True, "limit": 1, "timeout": WAIT}
        assert project.app.control.broadcast("twice", **call) == [{"w0@test": text * 2}]


def test_a_prefix_separates_applications(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path, with_exchanges=True) as plain:
        name, prefix = plain.name, {"global_keyprefix": "staging"}
        settings = plain.settings | {"broker_transport_options": prefix}
        settings["result_backend_transport_options"] = prefix
        (tmp_path / "staging").mkdir()
        with Project(cluster.endpoints, tmp_path / "staging", **settings) as staging:
            staging.worker()
            for project, label in (plain, "plain"), (staging, "staging"):
                project.app.send_task("note", [label], queue=f"{name}.all")
                route = {"exchange": f"{name}.topics", "routing_key": "feed"}
                project.app.send_task("note", [label], **route)
                result = project.app.send_task("note", [label])
            assert result.get(WAIT) == "staging"
            until(lambda: len(staging.runs()) >= 3)
            assert staging.app.control.ping(timeout=WAIT, limit=1)
            assert not plain.app.control.ping(timeout=0.2)
            assert staging.labels() == ["staging"] * 3
            assert not plain.client.keys.scan(f"celery/bindings/{name}.pidbox/")

            staging.app.send_task("note", ["later"], countdown=600)
            assert plain.client.queue(f"staging_{name}").stats().delayed == 1
            assert staging.app.control.purge() == 1
            assert plain.queue.stats().ready == 1


def test_an_option_without_effect_is_named_once(
    cluster: Cluster, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    settings = {
        "broker_transport_options": {"visibility_timeout": 1, "ttl": 60, "max_retries": 1},
        "result_backend_transport_options": {"result_chord_ordered": True},
    }
    with Project(cluster.endpoints, tmp_path, **settings) as project:
        for _ in range(2):
            assert project.task("add", 1, 1).delay().state == "PENDING"
            project.app.connection_for_write().connect()
    named = [it.getMessage().split("'")[1] for it in caplog.records if "no effect" in it.msg]
    assert sorted(named) == ["result_chord_ordered", "visibility_timeout"]


@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent"])
def test_prefetching_can_be_disabled(cluster: Cluster, tmp_path: Path, pool: str) -> None:
    with Project(cluster.endpoints, tmp_path) as project:
        for label in "abcde":
            project.task("block", label).delay()
        project.worker(pool, "--disable-prefetch")
        for running, label in (2, "a"), (3, "b"):
            until(lambda: len(project.runs()) == running)  # noqa: B023
            until(lambda: not project.queue.stats().claimed)
            assert project.queue.stats().ready == 5 - running
            (tmp_path / label).touch()
        assert "Ignoring" not in project.log()


def test_order_and_time(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path, timezone="Asia/Tokyo") as project:
        for label, priority in enumerate([None, 9, 5, 9, 200]):
            project.task("note", label).apply_async(priority=priority)
        expired = project.task("note", "expired").apply_async(expires=0.001)
        project.task("note", "tomorrow").apply_async(countdown=86_400)
        project.worker()
        until(lambda: len(project.runs()) == 5)
        assert project.labels() == [4, 1, 3, 2, 0]
        with pytest.raises(TaskRevokedError):
            expired.get(WAIT)

        eta = datetime.now(UTC) + timedelta(seconds=0.5)
        naive = eta.replace(tzinfo=None)
        for result in [project.task("note", "eta").apply_async(eta=it) for it in (eta, naive)]:
            result.get(WAIT)
        assert all(run["time"] >= eta.timestamp() - 0.01 for run in project.runs()[5:])
        until(lambda: project.queue.stats().claimed == 0)
        assert project.queue.stats().delayed == 1
        assert project.app.control.purge() == 1
        assert project.is_drained()


def test_routing(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path, with_exchanges=True) as project:
        name, note = project.name, project.task
        first = project.worker("solo", "-Q", f"{name},{name}.feeds,{name}.all").pid
        second = project.worker("solo", "-Q", f"{name}.images,{name}.all").pid
        note("note", "named").apply_async(queue=f"{name}.images")
        for key in ("feed", "feed.a.b", "feed.image", "user.image", "user.text"):
            note("note", key).apply_async(exchange=f"{name}.topics", routing_key=key)
        note("note", "all").apply_async(queue=f"{name}.all")
        note("note", "later").apply_async(queue=f"{name}.later")
        project.app.control.add_consumer(f"{name}.later", destination=["w0@test"])
        expected = {(first, it) for it in ("feed", "feed.a.b", "feed.image", "all", "later")}
        expected |= {(second, it) for it in ("named", "feed.image", "user.image", "all")}
        until(lambda: len(project.runs()) == len(expected))
        assert {(run["worker"], run["label"]) for run in project.runs()} == expected


def test_revoke_reaches_a_later_worker(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path) as project:
        control, other = project.app.control, f"{project.name}.other"
        first = project.worker("prefork")
        running = project.task("block", "never").delay()
        waiting = project.task("note", "revoked").apply_async(queue=other)
        until(project.runs)
        control.revoke([running.id, waiting.id], terminate=True, reply=True, limit=1, timeout=WAIT)
        with pytest.raises(TaskRevokedError):
            running.get(WAIT)

        # Celery's mingle waits for only a second, so a loaded machine may need another start.
        for _ in range(8):
            second = project.worker("solo", mingle=True)
            if "sync with 1 nodes" in project.log():
                break
            stop(second)
        else:
            pytest.fail("no worker heard from the first")
        stop(first)
        control.add_consumer(other)
        until(lambda: f"Discarding revoked task: note[{waiting.id}]" in project.log())
        stop(second)

        assert not project.client.keys.scan(f"celery/bindings/{project.name}.pidbox/")
        until(lambda: not project.client.keys.scan(f"celery/bindings/reply.{project.name}"))
        queues = post(cluster.endpoints[0], "/v1/queue/list", with_idle=True)["queues"]
        assert not [it for it in queues if "pidbox" in it["name"]]


def test_events_are_stored_only_for_listeners(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path) as project:
        project.worker("threads", "--task-events")
        project.task("add", 1, 1).delay().get(WAIT)
        assert not project.client.keys.get(f"celery/broadcasts/{project.name}.events")

        # The first task's last event follows its result, so the listener may get it too.
        seen, second = set[tuple[str, str | None]](), None
        with project.app.connection_for_read() as connection:
            handlers = {"*": lambda event: seen.add((event["type"], event.get("uuid")))}
            for _ in project.app.events.Receiver(connection, handlers).itercapture(timeout=WAIT):
                if not second and ("worker-heartbeat", None) in seen:
                    second = project.task("add", 1, 1).delay().id
                if {("task-received", second), ("task-succeeded", second)} <= seen:
                    break


def test_beat(cluster: Cluster, tmp_path: Path) -> None:
    schedule = {"tick": {"task": "note", "schedule": 0.2, "args": ["tick"]}}
    with Project(cluster.endpoints, tmp_path, beat_schedule=schedule) as project:
        project.worker("prefork", "--beat", "--max-tasks-per-child=1")
        until(lambda: len(project.runs()) >= 3)


def test_bad_messages_become_dead_jobs(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path) as project:
        for body in (b"\xff", "[]", json.dumps({"task": "add", "args": {}})):
            project.queue.put(body)
        project.task("unknown").delay()
        project.worker()
        assert project.task("add", 1, 2).delay().get(WAIT) == 3
        until(lambda: project.queue.stats().dead == 4)
        assert "not a kombu message" in cli(cluster, "queue", "dead", project.name)
        with pytest.raises(Exception, match="large"):
            project.task("text", 33 << 20).delay().get(WAIT)


def test_kombu_gets_messages_and_deletes_exchanges(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path) as project:
        with project.app.connection_for_write() as connection:
            exchange = Exchange(project.name, "fanout")
            queue = Queue(project.name, exchange)(connection.default_channel)
            project.queue.put("not a message")
            for body in ("acked", "unacked"):
                connection.Producer().publish(body, exchange=exchange, declare=[queue])
            first, second = queue.get(), queue.get()
            assert (first.payload, second.payload, queue.get()) == ("acked", "unacked", None)
            first.ack()
            # Forwarding a message with its properties is a new publish.
            connection.Producer().publish("again", exchange=exchange, **first.properties)
            queue.exchange.delete()
            assert not project.client.keys.scan(f"celery/bindings/{project.name}/")
        until(lambda: project.queue.stats().ready == 2)


def test_a_fork_can_publish(cluster: Cluster, name: str) -> None:
    program = """
import celery, conclave.celery, os, sys
app = celery.Celery(broker="conclave://")
app.send_task("add", queue=sys.argv[1])
if child := os.fork():
    assert os.waitpid(child, 0)[1] == 0
app.send_task("add", queue=sys.argv[1])
"""
    run(cluster, program, name)
    with cluster.connect() as client:
        assert client.queue(name).stats().ready == 3


def test_a_worker_serves_250_queues(cluster: Cluster, tmp_path: Path) -> None:
    with Project(cluster.endpoints, tmp_path) as project:
        queues = [f"{project.name}-{it}" for it in range(250)]
        chosen = [queues[it] for it in (0, 99, 100, 199, 200, 249)]
        for queue in chosen:
            project.task("note", queue).apply_async(queue=queue)
        project.worker("solo", "-Q", ",".join(queues))
        until(lambda: sorted(project.labels()) == sorted(chosen))

        def waited_for() -> int:
            found = post(cluster.endpoints[0], "/v1/queue/list", with_idle=True)["queues"]
            return sum(int(it["waiting"]) for it in found if it["name"] in queues)

        # With a take for each queue, only `max_waits` of them would have one.
        until(lambda: waited_for() == 250)
        for queue in chosen:
            assert project.task("note", queue).apply_async(queue=queue).get(WAIT) == queue
