"""No callback hangs if it stops the loop that runs it, or closes its session or client."""

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from harness import WAIT, post

import conclave
from conclave import Client
from conclave.tasks import App
from conclave.testing import Cluster

KINDS = ["handler", "task", "leader", "slot", "grant_lost", "session_lost"]
ENDINGS = ["stop", "close_session", "close"]


def start_blocking(app: App, name: str, kind: str, callback: Any, stop: threading.Event) -> None:
    client = app.client
    if kind == "handler":
        client.queue(name).work(callback, stop=stop)
    elif kind == "task":
        app.work(stop=stop)
    elif kind == "leader":
        client.election(name).lead(callback, stop=stop)
    elif kind == "slot":
        client.slots(name, 1).serve(callback, stop=stop)
    else:
        grant = client.lock(name).acquire()
        (grant if kind == "grant_lost" else client.session()).on_lost(callback)
        revoke(client)
        client.queue(name + "idle").work(id, stop=stop)


async def start_async(app: App, name: str, kind: str, callback: Any, stop: asyncio.Event) -> None:
    client = app.aclient
    if kind == "handler":
        await client.queue(name).work(callback, stop=stop)
    elif kind == "task":
        await app.awork(stop=stop)
    elif kind == "leader":
        await client.election(name).lead(callback, stop=stop)
    elif kind == "slot":
        await client.slots(name, 1).serve(callback, stop=stop)
    else:
        grant = await client.lock(name).acquire()
        (grant if kind == "grant_lost" else await client.session()).on_lost(callback)
        revoke(app.client)
        await client.queue(name + "idle").work(callback, stop=stop)


def revoke(client: Client) -> None:
    endpoint = client._inner._engine.settings.urls[0].removeprefix("http://")
    post(endpoint, "/v3/lease/revoke", ID=client.session().id)


def check_closed(error: BaseException | None) -> None:
    """A loop may end with an error only because what it used is gone."""
    if error and not isinstance(error, conclave.LockLost):
        assert isinstance(error, conclave.Error) and error.reason == "CLIENT_CLOSED", error


@pytest.fixture
def app(cluster: Cluster) -> Iterator[App]:
    yield (app := App(cluster.endpoints, queue="tasks"))
    app.close()


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("kind", KINDS)
def test_a_blocking_callback_ends_its_loop(app: App, name: str, kind: str, ending: str) -> None:
    stop, returned = threading.Event(), threading.Event()

    def callback(_: object = None) -> None:
        if ending == "close_session":
            app.client.session().close()
        elif ending == "close":
            app.close()
        stop.set()
        returned.set()

    app.task(queue=name)(callback).enqueue()
    threads = ThreadPoolExecutor()
    loop = threads.submit(start_blocking, app, name, kind, callback, stop)
    threads.shutdown(wait=False)
    assert returned.wait(WAIT)
    check_closed(loop.exception(WAIT))


@pytest.mark.parametrize("ending", [*ENDINGS, "cancel"])
@pytest.mark.parametrize("kind", KINDS)
def test_an_async_callback_ends_its_loop(app: App, name: str, kind: str, ending: str) -> None:
    stop, returned, loops = asyncio.Event(), asyncio.Event(), list[asyncio.Task[None]]()

    async def callback(_: object = None) -> None:
        try:
            if ending == "close_session":
                await (await app.aclient.session()).close()
            elif ending == "close":
                await app.aclient.close()
            elif ending == "cancel":
                loops[0].cancel()
        finally:
            stop.set()
            returned.set()

    async def main() -> None:
        await app.task(queue=name)(callback).aenqueue()
        loops.append(asyncio.create_task(start_async(app, name, kind, callback, stop)))
        await asyncio.wait_for(returned.wait(), WAIT)
        assert (await asyncio.wait(loops, timeout=WAIT))[0]
        check_closed(None if loops[0].cancelled() else loops[0].exception())

    asyncio.run(main())
