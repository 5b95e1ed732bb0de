"""Tasks in one process: arguments, results, options, and inline mode."""

import asyncio
import enum
import json
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import closing, nullcontext, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Any, assert_type
from uuid import UUID, uuid4

import pydantic
import pytest
from harness import WAIT, cli, post, run, until

import conclave
from conclave import Client, InvalidArgument, JobFailed, LockLost, WaitTimeout
from conclave.tasks import App, Permanent, Result, Snooze, current
from conclave.testing import Cluster, drain

if TYPE_CHECKING:
    from fractions import Fraction


class Color(enum.Enum):
    RED = "red"


@dataclass
class Line:
    price: Decimal
    color: Color


class Customer(pydantic.BaseModel):
    id: UUID
    since: datetime = pydantic.Field(alias="memberSince")


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


@pytest.fixture
def app(cluster: Cluster) -> Iterator[App]:
    app = App(cluster.endpoints, queue="tasks", **cluster.options())
    yield app
    app.close()


def error_of(result: Result[Any]) -> str:
    with pytest.raises(JobFailed) as failed:
        result.get(timeout=0)
    return str(failed.value)


def test_arguments_and_results_have_their_annotated_types(app: App, name: str) -> None:
    @app.task(queue=name)
    def echo(
        lines: list[Line], who: Customer, file: Path, by_id: dict[int, bytes], big: int = 7
    ) -> tuple[list[Line], Customer, Path, dict[int, bytes], int]:
        return lines, who, file, by_id, big

    who = Customer(id=uuid4(), memberSince=datetime.now(UTC))
    given = ([Line(Decimal("0.10"), Color.RED)], who, Path("a/é"), {1: b"\xff"})
    results = [echo.enqueue(*given), echo.enqueue(*given, big=2**63 + 1)]
    app.work(drain=True)
    assert [it.get(timeout=0) for it in results] == [(*given, 7), (*given, 2**63 + 1)]
    assert echo.result(results[0].number).get(timeout=0) == echo(*given)


def test_the_body_has_the_documented_format(app: App, client: Client, name: str) -> None:
    @app.task(queue=name, name="mail.send", priority=3)
    def send(to: str, urgent: bool = False, **more: int) -> None: ...

    send.using(headers={"a": "b"}).enqueue("ann", copies=2)
    [job] = client.queue(name).take()
    assert json.loads(job.body) == {"task": "mail.send", "args": {"to": "ann", "copies": 2}}
    assert (job.priority, job.headers) == (3, {"a": "b"})


def test_arguments_that_do_not_fit_are_not_enqueued(app: App, client: Client, name: str) -> None:
    @app.task(queue=name)
    def send(to: str, share: float | None = 0, login: Login | None = None, note=None) -> None: ...  # type: ignore[no-untyped-def]

    enqueue: Callable[..., object] = send.enqueue
    cases: list[tuple[dict[str, object], str]] = [
        ({}, "missing a required argument: 'to'"),
        ({"to": "ann", "cc": "bob"}, "unexpected keyword argument 'cc'"),
        ({"to": 5}, "argument 'to': Expected `str`, got `int`"),
        ({"to": b"ann"}, "argument 'to': Expected `str`, got `bytes`"),
        ({"to": object()}, "argument 'to': object cannot travel as JSON"),
        ({"to": "\ud800"}, "argument 'to': .*surrogates"),
        ({"to": "ann", "share": float("nan")}, "argument 'share'"),
        (
            {"to": "ann", "login": Login(password=pydantic.SecretStr("x"))},
            "would mask a secret of Login",
        ),
        ({"to": "ann", "note": datetime.now()}, "argument 'note' is not JSON, and has no type"),
    ]
    for arguments, message in cases:
        with pytest.raises(TypeError, match=f"task 'send': .*{message}"):
            enqueue(**arguments)
    with pytest.raises(TypeError, match="unknown job options: countdown"):
        send.using(countdown=5)  # type: ignore[call-arg]
    with pytest.raises(InvalidArgument, match="limited to 1 MiB"):
        send.enqueue("x" * 2**21)
    assert client.queue(name).stats().ready == 0


def test_a_bad_job_is_dead_at_once_and_the_worker_continues(
    app: App, cluster: Cluster, client: Client, name: str
) -> None:
    @app.task(queue=name)
    async def send(to: str) -> str:
        return to

    cases = {
        b"to ann": "the body is not a task",
        b"\xff": "the body is not a task",
        b'{"task":"send","args":{"to":' + b"[" * 100_000: "the body is not a task",
        b'{"task":"send"}': "task 'send': missing a required argument: 'to'",
        b'{"task":"send","args":{"to":1}}': "task 'send': argument 'to': Expected `str`",
    }
    numbers = [client.queue(name).put(body) for body in cases]
    good = send.enqueue("ann")
    app.work(drain=True)
    assert good.get(timeout=0) == "ann"
    for number, message in zip(numbers, cases.values(), strict=True):
        [job] = post(cluster.endpoints[0], "/v1/queue/show", number=number)["jobs"]
        assert (job["status"], job["attempts"]) == ("DEAD", 1)
        assert job["error"].startswith(message)


def test_an_old_worker_leaves_what_it_does_not_know_to_a_new_one(
    app: App, cluster: Cluster, client: Client, name: str
) -> None:
    new, queue = App(cluster.endpoints, queue="tasks"), client.queue(name)

    @app.task(queue=name, name="send")
    def old_send(to: str) -> str:
        return to

    @new.task(queue=name)
    def send(address: str) -> str:
        return address

    @new.task(queue=name, group="ann")
    async def added() -> str:
        return "added"

    with closing(new):
        results = [added.enqueue(), send.enqueue("ann")]
        old_send.using(group="ann").enqueue("behind")
        app.work(drain=True)
        assert [(it.status, it.attempts, it.error) for it in queue.find()] == [
            ("retrying", 1, "unknown task 'added'; this worker has: send"),
            ("retrying", 1, "task 'send': unknown argument 'address'"),
            ("blocked", 0, ""),
        ]
        cli(cluster, "queue", "reschedule", *(str(it.number) for it in results))
        new.work(drain=True)
        assert [it.get(timeout=0) for it in results] == ["added", "ann"]


def test_an_unknown_task_waits_a_minute_until_the_backoff_is_longer(
    app: App, cluster: Cluster, client: Client, name: str
) -> None:
    app.task(queue=name, name="known")(lambda: None)
    client.queue(name).configure(backoff=3600)
    number, waits = client.queue(name).put('{"task": "added"}'), []
    for _ in range(7):
        app.work(drain=True)
        [job] = post(cluster.endpoints[0], "/v1/queue/show", number=number)["jobs"]
        waits.append(round(int(job["left_ms"]) / 60_000))
        post(cluster.endpoints[0], "/v1/queue/reschedule", numbers=[number])
    assert waits == [1] * 6 + [60]


@pytest.mark.parametrize("is_inline", [False, True], ids=["worker", "inline"])
def test_a_task_knows_its_job(app: App, name: str, is_inline: bool) -> None:
    @app.task(queue=name, group="ann", key="k", attempts=1)
    def export() -> list[object]:
        job = current()
        earlier = job.progress
        job.set_progress({"done": 1})
        with pytest.raises(InvalidArgument):
            job.set_progress("x" * 1024)
        if not is_inline and not job.snoozes:
            raise conclave.Snooze(600)
        assert job.enqueued_at and job.last_attempt and job.stop_reason is None
        return [earlier, job.progress, job.group, job.key]

    with app.inline() if is_inline else nullcontext():
        result = export.enqueue()
    assert drain(app).errors == []
    assert result.get(timeout=0) == [None if is_inline else {"done": 1}, {"done": 1}, "ann", "k"]


def test_registration_rejects_what_cannot_work() -> None:
    app = App(queue="tasks")

    def send() -> None: ...

    def many(*numbers: int) -> None: ...

    def needy(number: int) -> None: ...

    def lazy() -> Iterator[int]:
        yield 1

    def hidden(part: "Fraction") -> None: ...

    app.task(send)
    app.task(hidden)
    cases: list[tuple[Callable[[], object], str]] = [
        (lambda: app.task(name="send")(needy), "is already the task 'send'"),
        (lambda: app.task(many), "arguments travel by name"),
        (lambda: app.task(lazy), "generator"),
        (lambda: app.task(lambda: None), "needs a name"),
        (lambda: app.task(every=5)(needy), "missing a required argument"),
        (lambda: app.task(zone="UTC", name="x")(send), "either cron or every"),
        (lambda: app.task(retries=5)(needy), "unknown job options: retries"),  # type: ignore[call-overload]
        (lambda: app.client.lock("a")(app.task(name="locked")(send)), "swap the two decorators"),
        (app.work, "'part' cannot be used: .*TYPE_CHECKING"),
    ]
    for register, message in cases:
        with pytest.raises(TypeError, match=message):
            register()
    app.close()


def test_a_task_fails_snoozes_or_gives_up(app: App, client: Client, name: str) -> None:
    client.queue(name).configure(backoff=0.001)
    attempts = []

    @app.task(queue=name, attempts=3)
    def flaky(how: str) -> int:
        attempts.append((how, current().attempt))
        if how == "permanent":
            raise Permanent("no such customer")
        if attempts.count((how, 1)) == 1 and how == "snooze":
            raise Snooze(timedelta(0))
        if how == "always" or current().attempt == 1:
            raise OSError("try again")
        return current().attempt

    snoozed, hopeless, always = map(flaky.enqueue, ["snooze", "permanent", "always"])
    until(lambda: app.work(drain=True) or len(attempts) == 7)  # type: ignore[func-returns-value]
    assert snoozed.get(timeout=0) == 2
    assert error_of(hopeless).endswith("is dead: no such customer")
    assert "is dead: OSError: try again\n  at " in error_of(always)
    with pytest.raises(LookupError):
        flaky("directly")


def test_a_result_that_cannot_be_stored_does_not_repeat_the_task(app: App, name: str) -> None:
    runs = []

    @app.task(queue=name)
    def make(kind: str) -> int:
        runs.append(kind)
        return {"object": object(), "large": "x" * 70_000, "text": "1"}[kind]  # type: ignore[return-value]

    results = [make.enqueue(kind) for kind in ["object", "large", "text"]]
    app.work(drain=True)
    assert runs == ["object", "large", "text"]
    assert all("its result was dropped" in error_of(it) for it in results[:2])
    with pytest.raises(TypeError, match="the result does not fit the return type"):
        results[2].get(timeout=0)


def test_options_of_jobs(app: App, name: str) -> None:
    ran = []

    @app.task(queue=name)
    def step(label: str) -> str:
        ran.append(label)
        return label

    later = step.using(delay=timedelta(hours=1), key="k")
    first, second = later.enqueue("later"), later.enqueue("dropped")
    assert (first.duplicate, second.duplicate, first.number) == (False, True, second.number)
    part, last = step.using(batch=name), step.using(after=name, priority=9)
    app.client.put_jobs([last.job("last"), part.job("a"), part.using(priority=1).job("b")])
    with app.client.lock(name) as lock:
        pass
    with pytest.raises(LockLost):
        step.using(guard=lock).enqueue("fenced")
    app.work(drain=True)
    assert ran == ["b", "a", "last"]
    with pytest.raises(WaitTimeout):
        first.get(timeout=0)
    assert first.cancel() and "cancelled" in error_of(first)


def test_a_task_learns_the_outcome_of_its_batch(app: App, name: str) -> None:
    @app.task(queue=name, batch=name)
    def part() -> None:
        raise Permanent("broken")

    @app.task(queue=name, after=name, even_if_failed=True)
    def count_dead() -> int:
        return current().awaited[name].dead

    part.enqueue()
    result = count_dead.enqueue()
    app.work(drain=True)
    assert result.get(timeout=WAIT) == 1


def test_async_tasks_share_the_loop_and_are_cancelled_with_their_job(app: App, name: str) -> None:
    async def main() -> None:
        started, cancelled = asyncio.Event(), asyncio.Event()

        @app.task(queue=name)
        async def forever() -> None:
            started.set()
            try:
                await asyncio.Event().wait()
            finally:
                cancelled.set()

        @app.task(queue=name)
        def thread() -> bool:
            return threading.current_thread() is not threading.main_thread()

        worker = asyncio.create_task(app.awork(concurrency=2))
        waiting = assert_type(await forever.aenqueue(), Result[None])
        await started.wait()
        assert await assert_type(await thread.aenqueue(), Result[bool]).aget()
        assert await waiting.acancel()
        await cancelled.wait()
        worker.cancel()
        await asyncio.wait([worker])

    asyncio.run(asyncio.wait_for(main(), WAIT))


def test_busy_queues_take_turns_within_one_limit(app: App, name: str) -> None:
    order, running = [], threading.Lock()

    @app.task
    def note() -> None:
        assert running.acquire(blocking=False)
        order.append(current().queue)
        time.sleep(0.01)
        running.release()

    queues, stop = [f"{name}-{it}" for it in "abc"], threading.Event()
    app.client.put_jobs([note.using(queue=it).job() for it in queues[:2] for _ in range(20)])
    worker = threading.Thread(target=app.work, args=[queues], kwargs={"stop": stop})
    worker.start()
    try:
        until(lambda: len(order) == 40)
        assert order == queues[:2] * 20
        for queue in queues * 2:
            note.using(queue=queue).enqueue().get(WAIT)
    finally:
        stop.set()
        worker.join()


def test_a_busy_worker_leaves_the_jobs_of_its_other_queues_to_others(
    app: App, cluster: Cluster, other: Client, name: str
) -> None:
    started, stop = threading.Event(), threading.Event()

    @app.task(queue=name)
    def long() -> None:
        started.set()
        stop.wait(WAIT)

    def queue() -> Any:
        found = post(cluster.endpoints[0], "/v1/queue/list", queue=idle, with_idle=True)["queues"]
        return found[0] if found else {}

    idle = f"{name}-idle"
    worker = threading.Thread(target=app.work, args=[[name, idle]], kwargs={"stop": stop})
    worker.start()
    try:
        until(lambda: queue().get("waiting") == "1")
        long.enqueue()
        assert started.wait(WAIT)
        # A claim that is given back would still have used the queue's rate.
        until(lambda: queue().get("waiting", "0") == "0")
        other.queue(idle).put("x")
        [job] = other.queue(idle).take(wait=WAIT / 2)
        assert job.attempt == 1
    finally:
        stop.set()
        worker.join()


def test_draining_runs_the_tasks_that_tasks_enqueue_or_await(app: App, name: str) -> None:
    @app.task(queue=f"{name}-child")
    def child() -> int:
        return 1

    @app.task(queue=name)
    def parent() -> int:
        return child.enqueue().get(WAIT) + 1

    result = parent.enqueue()
    app.work(drain=True, concurrency=2)
    assert result.get(timeout=0) == 2


def test_draining_waits_for_a_limit_but_not_for_a_paused_queue(app: App, name: str) -> None:
    @app.task(queue=name)
    def step() -> None: ...

    limited, paused = app.client.queue(name), app.client.queue(f"{name}-paused")
    limited.configure(rate=4)
    paused.configure(paused=True)
    app.client.put_jobs([step.job()] * 4 + [step.using(queue=f"{name}-paused").job()])
    app.work([name, f"{name}-paused"], drain=True)
    assert (limited.stats().ready, paused.stats().ready) == (0, 1)


def test_a_task_that_its_loop_cancels_keeps_its_attempt(app: App, name: str) -> None:
    async def main() -> None:
        started = asyncio.Event()

        @app.task(queue=name, attempts=1)
        async def forever() -> None:
            started.set()
            await asyncio.Event().wait()

        await forever.aenqueue()
        worker = asyncio.create_task(app.awork())
        await started.wait()
        assert not worker.done()

    asyncio.run(main())
    assert app.client.queue(name).take(wait=WAIT)[0].attempt == 1


def test_a_periodic_task_runs_once_per_period_and_does_not_pile_up(
    app: App, cluster: Cluster, name: str
) -> None:
    times = []

    @app.task(queue=name, every=timedelta(seconds=1))
    def tick() -> None:
        times.append(current().scheduled_for)

    stop = threading.Event()
    workers = [threading.Thread(target=app.work, kwargs={"stop": stop}) for _ in range(2)]
    for worker in workers:
        worker.start()
    until(lambda: len(times) >= 2)
    stop.set()
    for worker in workers:
        worker.join()
    assert len(set(times)) == len(times) and None not in times
    until(lambda: app.client.queue(name).stats().ready)
    for _ in range(2):
        cli(cluster, "queue", "run-schedule", f"{name}/tick")
    assert app.client.queue(name).stats().ready == 1
    cli(cluster, "queue", "unschedule", f"{name}/tick")


def test_inline_needs_no_server_and_still_converts() -> None:
    app = App("127.0.0.1:1", queue="tasks")

    @app.task
    async def double(numbers: tuple[int, ...]) -> list[int]:
        assert isinstance(numbers, tuple) and current().attempt == 1
        return [2 * it for it in numbers]

    @app.task
    def total(numbers: list[int]) -> int:
        return sum(double.using(delay=3600).enqueue(tuple(numbers)).get()) // len(numbers)

    async def main() -> list[object]:
        results: list[Result[Any]] = [await total.aenqueue([2]), await double.aenqueue((1,))]
        return [await it.aget() for it in results] + [double.enqueue((4,)).get()]

    with app.inline():
        assert total.result(total.enqueue([1, 2]).number).get() == 3
        assert asyncio.run(main()) == [4, [2], [8]]
        with pytest.raises(ZeroDivisionError):
            total.enqueue([])
        with pytest.raises(TypeError):
            total.enqueue(["1"])  # type: ignore[list-item]
    assert_type(double((1,)), Coroutine[Any, Any, list[int]]).close()


def test_an_app_with_a_lock_follows_the_fixture(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, client: Client, name: str
) -> None:
    monkeypatch.setenv("CONCLAVE_ENDPOINTS", "127.0.0.1:1")
    app, with_endpoints = App(queue="tasks"), request.getfixturevalue("app")
    session = with_endpoints.client.session()

    @app.task(queue=name)
    @app.client.lock(name)
    def is_exclusive() -> bool:
        with suppress(WaitTimeout), client.lock(name, wait=0):
            return False
        return True

    request.getfixturevalue("conclave_environment")
    assert session.lost is None
    for _ in range(2):
        result = is_exclusive.enqueue()
        app.work(drain=True)
        assert result.get(timeout=0)
        app.close()


def test_the_package_imports_no_framework(cluster: Cluster) -> None:
    program = "import conclave.tasks, conclave.__main__, sys; print(*sys.modules)"
    assert not {"celery", "kombu", "django", "pydantic"} & set(run(cluster, program).split())


INTERRUPTED = """
import conclave.tasks, freezegun, signal, sys, time

# A shell starts background jobs with SIGINT ignored.
signal.signal(signal.SIGINT, signal.default_int_handler)
app = conclave.tasks.App(queue="tasks")

@app.task(queue=sys.argv[1])
def interrupt() -> str:
    # A timer that the caller's loop sets meanwhile would never be due.
    with freezegun.freeze_time("2100-01-01"):
        time.sleep(0.5)
    time.sleep(0.5)
    signal.raise_signal(signal.SIGINT)
    return "finished"

result = interrupt.enqueue()
try:
    app.work()
except KeyboardInterrupt:
    print(result.get())
"""


def test_ctrl_c_on_another_thread_ends_work(cluster: Cluster, name: str) -> None:
    assert run(cluster, INTERRUPTED, name) == "finished"


BLOCKED = """
import asyncio, conclave._worker, conclave.tasks, signal, sys, time

# The loop learns of signals through a pipe, which unread wake-ups would fill.
conclave._worker.SIGNAL_POLL = 0.001
app = conclave.tasks.App(queue="tasks")

@app.task(queue=sys.argv[1])
async def block() -> None:
    time.sleep(2)
    signal.raise_signal(signal.SIGTERM)

async def main():
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    await app.awork(stop=stop)
    print("stopped")

block.enqueue()
asyncio.run(main())
"""


def test_a_blocked_loop_keeps_its_signal(cluster: Cluster, name: str) -> None:
    assert run(cluster, BLOCKED, name) == "stopped"


@pytest.mark.parametrize("replace", [False, True])
@pytest.mark.parametrize("is_async", [False, True])
def test_a_key_of_another_task_is_rejected(
    app: App, name: str, replace: bool, is_async: bool
) -> None:
    @app.task(queue=name, key="k", keep_key=600, replace=replace)
    def mail(to: str) -> str:
        return to[:3]

    @app.task(queue=name, key="k", replace=replace)
    def charge() -> None: ...

    def check_rejected() -> None:
        with pytest.raises(InvalidArgument, match=f"'charge'.*'k' belongs to job {first.number}"):
            asyncio.run(charge.aenqueue()) if is_async else charge.enqueue()

    first = mail.enqueue("ann" * 5000)
    assert mail.enqueue("bob" * 5000).duplicate
    check_rejected()
    assert drain(app).completed == 1
    assert first.get(0) == ("bob" if replace else "ann")
    if not replace:
        check_rejected()


def test_keep_key_needs_a_key_only_at_the_enqueue(app: App, name: str) -> None:
    @app.task(queue=name, keep_key=600)
    def mail() -> None: ...

    mail.using(delay=1).using(key="k").enqueue()
    with pytest.raises(InvalidArgument, match="keep_key needs a key"):
        mail.enqueue()
    with app.inline(), pytest.raises(InvalidArgument, match="keep_key needs a key"):
        mail.enqueue()


@pytest.mark.parametrize(
    ("option", "value", "error", "message"),
    [
        ("attempts", 0, InvalidArgument, "attempts must be at least 1"),
        ("group", 17, InvalidArgument, "group must be a string, not int"),
        ("key", 17, InvalidArgument, "key must be a string, not int"),
        ("after", [17], InvalidArgument, "after must be a string, not int"),
        ("after", object(), TypeError, "after takes the names of batches, not object"),
    ],
)
def test_a_wrong_option_is_named(
    app: App, option: str, value: object, error: type[Exception], message: str
) -> None:
    options: dict[str, Any] = {option: value}
    with pytest.raises(error, match=message):
        app.task(name="mail")(lambda: None).using(**options)


def test_a_timeout_is_logged_as_one(app: App, name: str, caplog: pytest.LogCaptureFixture) -> None:
    @app.task(queue=name, attempts=1, attempt_timeout=1)
    async def hang() -> None:
        await asyncio.sleep(WAIT)

    hang.enqueue()
    app.work(drain=True)
    assert "attempt 1> has timed out" in caplog.text


def test_a_drain_reports_a_dropped_result_and_a_dead_waiter(app: App, name: str) -> None:
    @app.task(queue=name)
    def total() -> Any:
        return Decimal(1)

    total.enqueue()
    total.using(keep_result=0).enqueue()
    member, waiter = total.using(batch=name).enqueue(), total.using(after=name).enqueue()
    member.cancel()
    drained = drain(app)
    assert (drained.completed, drained.failed) == (2, 0)
    dropped, dead = map(str, drained.errors)
    assert "was dropped" in dropped
    assert f"job {waiter.number} is dead without having run" in dead


def test_a_drain_checks_schedules_and_installs_none(app: App, cluster: Cluster, name: str) -> None:
    app.task(name="good", queue=name, cron="0 3 * * *")(lambda: None)
    assert drain(app).completed == 0
    assert name not in str(post(cluster.endpoints[0], "/v1/queue/list_schedules"))
    app.task(name="bad", queue=name, cron="0 33 * * *")(lambda: None)
    with pytest.raises(InvalidArgument, match="of task 'bad'"):
        drain(app)
