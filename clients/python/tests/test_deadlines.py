"""A deadline bounds a put in an outage, and its error says whether the job may exist."""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import WAIT, Proxy, free_port, response, until

import conclave
from conclave import DeadlineExceeded
from conclave.tasks import App

PUT = b"/v1/queue/put"
NO_LEADER = {"code": 14, "reason": "NOT_LEADER", "message": "no leader", "may_have_applied": False}
Put = Callable[[], object]


@pytest.fixture
def app(proxy: Proxy) -> Iterator[App]:
    app = App(proxy.endpoint, queue="tasks")
    yield app
    app.client.close()


@pytest.fixture(params=["put", "put with a key", "enqueue", "aenqueue"])
def put(request: pytest.FixtureRequest, app: App, name: str) -> Put:
    @app.task(queue=name)
    def send() -> None:
        pass

    ways: dict[str, Put] = {
        "put": lambda: app.client.queue(name).put("x"),
        "put with a key": lambda: app.client.queue(name).put("x", key="k"),
        "enqueue": send.enqueue,
        "aenqueue": lambda: asyncio.run(send.aenqueue()),
    }
    app.client.queue("warm-up").put("x")
    return ways[request.param]


def missed(put: Put, seconds: float = 0.2) -> DeadlineExceeded:
    with pytest.raises(DeadlineExceeded) as raised, conclave.deadline(seconds):
        put()
    return raised.value


@pytest.fixture
def leaderless(proxy: Proxy, monkeypatch: pytest.MonkeyPatch) -> None:
    """Rejects puts. The client tries again only once that has ended."""

    async def pause(_: object) -> None:
        while proxy.reject:
            await asyncio.sleep(0.01)

    monkeypatch.setattr("conclave._tasks.Backoff.pause", pause)
    proxy.rejection = response(503, NO_LEADER)
    proxy.reject.add(PUT)


def test_a_job_that_was_only_refused_is_never_enqueued(
    proxy: Proxy, app: App, put: Put, leaderless: None, name: str
) -> None:
    assert not missed(put, 0.4).may_have_applied
    proxy.reject.clear()
    number = app.client.queue(name).put("later")
    assert [job.number for job in app.client.queue(name).find()] == [number]


def test_a_job_without_a_response_may_exist(proxy: Proxy, put: Put) -> None:
    proxy.hold.add(PUT)
    assert missed(put).may_have_applied


def test_a_missed_deadline_leaves_the_other_jobs_of_a_request(
    proxy: Proxy, app: App, leaderless: None, name: str
) -> None:
    async def put_both() -> None:
        queue = app.aclient.queue(name)
        with conclave.deadline(0.4):
            hasty = asyncio.create_task(queue.put("hasty"))
        await asyncio.gather(hasty, queue.put("patient"), return_exceptions=True)

    with ThreadPoolExecutor() as threads:
        both = threads.submit(asyncio.run, put_both())
        until(lambda: proxy.rejected and len(app.client._inner._engine.calls) == 1)
        proxy.reject.clear()
        both.result(WAIT)
    assert [job.body for job in app.client.queue(name).find()] == [b"patient"]


def test_a_client_without_a_session_has_enqueued_nothing() -> None:
    with conclave.connect(f"127.0.0.1:{free_port()}") as client:
        assert not missed(lambda: client.queue("q").put("x")).may_have_applied
