"""A call reaches only what it names, and fails rather than mean something else."""

import json
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from harness import WAIT, Proxy, free_port, rejection, server, working

from conclave import Client, Error, InvalidArgument, JobFailed, NewJob, Snooze, WaitTimeout, connect
from conclave.tasks import App
from conclave.testing import Cluster, drain


@pytest.fixture
def app(cluster: Cluster, name: str) -> Iterator[App]:
    with closing(App(cluster.endpoints, queue=name)) as app:
        yield app


def reason_of(call: Callable[[], object]) -> str:
    with pytest.raises(Error) as raised:
        call()
    return raised.value.reason


def test_a_queue_sees_only_its_own_jobs(client: Client, name: str) -> None:
    docs, payroll = client.queue(name + "docs"), client.queue(name)
    done, waiting = payroll.put("", keep_result=60), payroll.put("", delay=3600)
    payroll.take()[0].complete("salary")
    assert reason_of(lambda: docs.result(done)) == reason_of(docs.job(done).wait) == "NOT_FOUND"
    assert not docs.cancel(waiting)
    assert payroll.result(done) == b"salary" and payroll.cancel(waiting)


def test_a_task_sees_only_its_own_calls(app: App, name: str) -> None:
    @app.task
    def render(text: str) -> int:
        return len(text)

    @app.task
    def salary(text: str) -> int:
        return 91_000

    queue = app.client.queue(name)
    own, other = render.enqueue("x" * 5000), salary.enqueue("x" * 5000)
    foreign = queue.put(json.dumps({"args": {"text": ""}, "task": "salary"}), keep_result=60)
    elsewhere = render.using(queue=name + "b").enqueue("")
    assert not render.result(other.number).cancel()
    app.work([name, name + "b"], drain=True)
    for number in (other.number, foreign, elsewhere.number):
        assert reason_of(render.result(number).get) == "NOT_FOUND"
    assert (render.result(own.number).get(), elsewhere.get()) == (5000, 0)
    assert salary.result(foreign).get() == 91_000
    with app.inline():
        assert reason_of(lambda: render.result(salary.enqueue("").number)) == "NOT_FOUND"


@pytest.mark.parametrize("call", ["result", "wait"])
def test_a_result_that_was_not_kept(client: Client, other: Client, name: str, call: str) -> None:
    # Nothing shows that the wait has arrived, so a job that ends too early is tried again.
    with ThreadPoolExecutor() as threads:
        for pause in (0.2, 1, 5):
            job = client.queue(name).job(client.queue(name).put(""))
            waiting = threads.submit(getattr(job, call), WAIT)
            time.sleep(pause)
            other.queue(name).take()[0].complete("42")
            if getattr(error := waiting.exception(WAIT), "reason", "") != "NOT_FOUND":
                break
    if call == "wait":
        assert error is None
    else:
        assert isinstance(error, JobFailed) and error.reason == "RESULT_DROPPED"
        assert "keep_result" in str(error)


def test_a_wait_fails_unless_the_job_is_done(client: Client, name: str) -> None:
    job = client.queue(name).job(client.queue(name).put(""))
    with pytest.raises(WaitTimeout):
        job.wait(0)
    client.queue(name).take()[0].fail("broken", dead=True)
    assert reason_of(job.wait) == "DEAD"


def test_a_schedule_belongs_to_its_queue(client: Client, name: str) -> None:
    billing, search = client.queue(name), client.queue(name + "search")
    billing.schedule(name, "", every=3600)
    assert reason_of(lambda: search.schedule(name, "", every=3600)) == "NAME_IN_USE"
    search.unschedule(name)
    assert reason_of(lambda: client.queue("").unschedule(name)) == "INVALID_ARGUMENT"
    assert reason_of(lambda: search.schedule(name, "", every=3600)) == "NAME_IN_USE"
    billing.unschedule(name)
    search.schedule(name, "", every=3600)
    search.unschedule(name)


def test_a_worker_names_the_periodic_task_whose_schedule_is_taken(app: App, name: str) -> None:
    app.task(name="tick", every=3600)(lambda: None)
    app.client.queue(name + "b").schedule(f"{name}/tick", "", every=3600)
    with pytest.raises(Error, match="of task 'tick'") as raised:
        app.work()
    assert (raised.value.reason, raised.value.metadata["queue"]) == ("NAME_IN_USE", name + "b")
    app.client.queue(name + "b").unschedule(f"{name}/tick")


def test_an_app_needs_a_queue() -> None:
    with pytest.raises(TypeError, match=r'App\(queue="tasks"\) keeps the jobs'):
        App()


def test_a_declared_task_is_enqueued_and_never_run(app: App, name: str) -> None:
    @app.declare(queue=name + "go", name="greet")
    def stub(who: str) -> str:
        raise AssertionError

    @app.declare
    async def beside() -> None: ...

    with pytest.raises(InvalidArgument, match="no tasks to run"):
        app.work(drain=True)
    app.task(name="own")(lambda: None)
    result, misplaced = stub.enqueue("ann"), beside.enqueue()
    app.work(drain=True)
    assert (status := app.client.queue(name).job(misplaced.number).status())
    assert status.error.startswith("unknown task 'beside'")
    [job] = app.client.queue(name + "go").take(wait=0)
    assert (job.attempt, json.loads(job.body)) == (1, {"task": "greet", "args": {"who": "ann"}})
    job.complete('"hello"')
    assert result.get(0) == "hello"
    with app.inline():
        for run in (lambda: stub("ann"), lambda: stub.enqueue("ann"), beside.enqueue):
            with pytest.raises(TypeError, match="only declared"):
                run()


def test_a_waiter_needs_its_batch(client: Client, name: str) -> None:
    queue = client.queue(name)
    with pytest.raises(InvalidArgument) as raised:
        queue.put("", after=name)
    assert (raised.value.reason, raised.value.metadata["batch"]) == ("UNKNOWN_BATCH", name)
    number = queue.put("", after=name, allow_empty=True, attempts=1)
    with (
        working(queue, lambda job: job.complete(then=[NewJob(name, "", after=name + "b")])),
        pytest.raises(JobFailed, match=f"is dead: InvalidArgument.*{name}b"),
    ):
        queue.result(number, wait=WAIT)
    with pytest.raises(InvalidArgument, match="allow_empty needs after"):
        queue.put("", allow_empty=True)


def test_a_dead_job_halts_its_group_and_keeps_its_key(client: Client, name: str) -> None:
    queue = client.queue(name)
    queue.configure(attempts=1)
    queue.put("credit", group="ann", key="credit")
    queue.put("debit", group="ann")
    queue.take()[0].fail("broken")
    assert queue.take(wait=0) == []
    with pytest.raises(InvalidArgument) as raised:
        queue.put("again", key="credit")
    assert raised.value.reason == "KEY_OF_DEAD_JOB"


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"group": ""}, "group=None"),
        ({"key": ""}, "key=None"),
        ({"batch": ""}, "batch=None"),
        ({"after": ""}, "after is empty"),
        ({"after": ["a", ""]}, "after is empty"),
        ({"due": datetime(2030, 1, 1)}, "no time zone"),
        ({"delay": 1_798_948_050.5}, "not a Unix time"),
    ],
)
def test_an_option_that_would_mean_something_else(options: Any, message: str) -> None:
    with pytest.raises(InvalidArgument, match=message):
        NewJob("q", "", **options)


def test_none_is_no_option() -> None:
    job = NewJob("q", "", group=None, key=None, batch=None, due=datetime(2030, 1, 1, tzinfo=UTC))
    assert job._encoded.keys() == {"queue", "body", "headers", "due_ms"}


def test_a_unix_time_is_no_delay_of_a_report(client: Client, name: str) -> None:
    client.queue(name).put("")
    [job] = client.queue(name).take()
    for postpone in (Snooze, job.snooze, lambda it: job.fail("", delay=it)):
        with pytest.raises(InvalidArgument, match="at most 20 years"):
            postpone(time.time())
    job.complete()


@pytest.mark.parametrize("old", ["body", "error"])
def test_the_old_name_of_a_condition(client: Client, name: str, old: str) -> None:
    conditions: Any = {old: "order-17", "group": "ann"}
    with pytest.raises(TypeError, match=f"is called {old}_contains"):
        client.queue(name).cancel_matching(**conditions)


def test_a_drain_refuses_a_real_cluster(cluster: Cluster, tmp_path: Path) -> None:
    with (
        server(cluster.binary, tmp_path, port := free_port()),
        connect(f"127.0.0.1:{port}") as real,
    ):
        real.queue("q").put("", delay=3600)
        with pytest.raises(RuntimeError, match="allow_real_cluster"):
            drain(real.queue("q"), print)
        assert drain(real.queue("q"), print, allow_real_cluster=True).completed == 1


@pytest.mark.parametrize(
    ("request_name", "field", "call"),
    [
        ("PutJobsRequest", "reject_unknown_batches", lambda queue: queue.put("", after="b")),
        ("UnscheduleJobRequest", "queue", lambda queue: queue.unschedule("nightly")),
    ],
)
def test_a_field_that_needs_0_2_0(
    proxy: Proxy, proxied: Client, request_name: str, field: str, call: Callable[[Any], object]
) -> None:
    message = f"invalid {request_name}: unrecognized field name '{field}' at line 1 column 9"
    proxy.reject = {b"/v1/queue/put", b"/v1/queue/unschedule"}
    proxy.rejection = rejection(400, 3, "INVALID_ARGUMENT", message)
    with pytest.raises(Error, match=r"this call needs Conclave 0\.2\.0") as raised:
        call(proxied.queue("q"))
    assert raised.value.reason == "UPGRADE_UNFINISHED"
