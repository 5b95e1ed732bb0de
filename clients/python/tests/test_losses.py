"""Callbacks on the loss of a grant or session."""

import asyncio
import threading
from queue import SimpleQueue
from typing import Any

import pytest
from harness import WAIT, Proxy, post, run, until

import conclave
from conclave import Client, LockLost, Loss, aio
from conclave.testing import Cluster

FORCED = Loss("forced", "test")


def settle() -> None:
    """Waits for the callbacks that have started."""
    until(lambda: all(it.name != "conclave-on-lost" for it in threading.enumerate()))


@pytest.mark.parametrize("is_election", [False, True], ids=["lock", "election"])
def test_each_callback_runs_once(cluster: Cluster, name: str, is_election: bool) -> None:
    losses: list[Loss] = []
    with cluster.connect() as client:
        held = (client.election(name).campaign() if is_election else client.lock(name)).acquire()
        held.on_lost(losses.append)
        held.on_lost(losses.append)
        client.force_release(name, "test")
        until(lambda: len(losses) == 2)
        with pytest.raises(LockLost):
            held.release()
    settle()
    assert losses == [FORCED] * 2
    held.on_lost(losses.append)
    assert losses == [FORCED] * 3


def test_a_release_is_no_loss(cluster: Cluster, name: str) -> None:
    losses: list[Loss] = []
    with cluster.connect() as client:
        session = client.session()
        session.on_lost(losses.append)
        with client.lock(name) as grant:
            grant.on_lost(losses.append)
        grant.on_lost(losses.append)
    session.on_lost(losses.append)
    settle()
    assert losses == []


def test_closing_a_client_is_a_loss_for_its_grants(cluster: Cluster, name: str) -> None:
    losses = SimpleQueue[Loss]()
    with cluster.connect() as client:
        client.lock(name).acquire().on_lost(losses.put)
    assert losses.get(timeout=WAIT) == Loss("session_closed")


def test_a_loss_that_only_the_release_shows(cluster: Cluster, other: Client, name: str) -> None:
    losses = SimpleQueue[Loss]()
    with Proxy(cluster.endpoints[0]) as proxy, conclave.connect(proxy.endpoint) as client:
        proxy.reject.add(b"/v1/session/watch")
        with pytest.raises(LockLost), client.lock(name) as grant:
            grant.on_lost(losses.put)
            other.force_release(name, "test")
        assert losses.get(timeout=WAIT) == grant.lost


def test_an_expiry_is_reported_without_a_server(cluster: Cluster, name: str) -> None:
    losses = SimpleQueue[Loss]()
    with Proxy(cluster.endpoints[0]) as proxy, conclave.connect(proxy.endpoint, ttl=3) as client:
        client.lock(name).acquire().on_lost(losses.put)
        client.session().on_lost(losses.put)
        proxy.reject.update({b"/v1/session/renew", b"/v1/session/watch"})
        assert [losses.get(timeout=WAIT) for _ in range(2)] == [Loss("session_expired")] * 2


def test_a_session_that_another_closes_is_lost(cluster: Cluster, client: Client) -> None:
    losses, session = SimpleQueue[Loss](), client.session()
    session.on_lost(losses.put)
    post(cluster.endpoints[0], "/v1/session/close", session_id=session.id)
    assert losses.get(timeout=WAIT) == Loss("session_closed")


def test_callbacks_hold_nothing_up(
    cluster: Cluster, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    resume, held = threading.Event(), SimpleQueue[bool]()
    with cluster.connect(ttl=3) as client, client.lock(name + "kept") as kept:
        grant = client.lock(name).acquire()
        grant.on_lost(lambda _: resume.wait(WAIT))
        grant.on_lost(lambda _: 1 / 0)
        grant.on_lost(lambda _: held.put(client.is_held(name, grant.token)))
        client.force_release(name, "test")
        assert held.get(timeout=WAIT) is False
        assert kept.wait_lost(3.5) is None
        resume.set()
    settle()
    assert "ZeroDivisionError" in caplog.text


def test_a_callback_may_close_its_client(cluster: Cluster, other: Client, name: str) -> None:
    client, closed = cluster.connect(), threading.Event()

    def close(_: Loss) -> None:
        client.close()
        closed.set()

    client.lock(name).acquire().on_lost(close)
    other.force_release(name, "test")
    assert closed.wait(WAIT)


def test_async_callbacks_run_on_their_loop(
    cluster: Cluster, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client:
            seen, loop = asyncio.Queue[object](), asyncio.get_running_loop()

            async def check(loss: Loss) -> None:
                seen.put_nowait((loss, await client.is_held(name, grant.token)))
                raise LockLost("from the callback")

            async with client.lock(name) as released:
                released.on_lost(seen.put_nowait)
            grant = await client.lock(name).acquire()
            grant.on_lost(lambda _: seen.put_nowait(asyncio.get_running_loop()))
            grant.on_lost(check)
            await client.force_release(name, "test")
            assert [await seen.get(), await seen.get()] == [loop, (FORCED, False)]
            grant.on_lost(seen.put_nowait)
            assert seen.get_nowait() == FORCED

            session = await client.session()
            session.on_lost(seen.put_nowait)
            post(cluster.endpoints[0], "/v3/lease/revoke", ID=session.id)
            assert await seen.get() == session.lost

    asyncio.run(asyncio.wait_for(main(), WAIT))
    assert "from the callback" in caplog.text


def test_a_closed_loop_does_not_disturb_the_client(
    cluster: Cluster, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    client = aio.connect(cluster.endpoints)

    async def acquire() -> None:
        (await client.lock(name).acquire()).on_lost(print)

    asyncio.run(acquire())
    asyncio.run(client.close())
    assert "cannot run a callback on loss" in caplog.text
    assert not post(cluster.endpoints[0], "/v1/lock/list", name=name)["locks"]


def test_callbacks_that_would_not_run_are_rejected(client: Client, name: str) -> None:
    async def coroutine(_: Loss) -> None:
        pass

    callbacks: list[Any] = [coroutine, lambda _: (yield), None]
    with client.lock(name) as grant:
        for callback in callbacks:
            with pytest.raises(TypeError, match="the callback must be"):
                grant.on_lost(callback)


EXITING = """
import atexit, sys, threading
# Runs after the client's own exit handler.
atexit.register(lambda: [it.join() for it in threading.enumerate() if it.daemon])
import conclave
conclave.connect().lock(sys.argv[1]).acquire().on_lost(print)
"""


def test_an_exit_is_no_loss(cluster: Cluster, name: str) -> None:
    assert run(cluster, EXITING, name) == ""


GEVENT = """
from gevent import monkey
monkey.patch_all()
import conclave, queue, sys
losses, name = queue.Queue(), sys.argv[1]
with conclave.connect() as client:
    grant = client.lock(name).acquire()
    grant.on_lost(lambda loss: losses.put((loss.reason, client.is_held(name, grant.token))))
    client.force_release(name, "test")
    print(*losses.get(timeout=30))
"""


def test_a_callback_runs_under_gevent(cluster: Cluster, name: str) -> None:
    assert run(cluster, GEVENT, name) == "forced False"


def test_a_lost_session_and_the_next_are_logged(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    with cluster.connect() as client:
        lost = client.session()
        post(cluster.endpoints[0], "/v3/lease/revoke", ID=lost.id)
        until(lambda: caplog.messages)
        opened = client.session()
    assert caplog.messages == [
        f"session {lost.id:x} was lost: revoked",
        f"the cluster is available; the new session {opened.id:x} is open",
    ]
