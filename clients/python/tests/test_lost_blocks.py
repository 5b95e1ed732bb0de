"""A block whose lock is lost writes nothing more."""

import asyncio
import contextvars
import threading
from collections.abc import Callable
from contextlib import suppress

import pytest
from harness import WAIT, Proxy, serving

from conclave import Client, Leadership, LockLost, NewJob, WaitTimeout, aio, despite_loss
from conclave.testing import Cluster

WRITES: dict[str, Callable[[Client, str], object]] = {
    "put key": lambda client, name: client.keys.put(name, "stale", ttl=60),
    "delete key": lambda client, name: client.keys.delete(name),
    "commit": lambda client, name: client.keys.commit(put={name: "stale"}),
    "put": lambda client, name: client.queue(name).put("stale"),
    "put jobs": lambda client, name: client.put_jobs([NewJob(name, "stale")]),
    "take": lambda client, name: client.queue(name).take(wait=0),
    "work": lambda client, name: client.work([name, name + "b"], print),
    "cancel": lambda client, name: client.queue(name).cancel(1),
    "cancel matching": lambda client, name: client.queue(name).cancel_matching(group="g"),
    "redrive": lambda client, name: client.queue(name).redrive_matching(group="g"),
    "schedule": lambda client, name: client.queue(name).schedule(name, "", every=3600),
    "unschedule": lambda client, name: client.queue(name).unschedule(name),
    "configure": lambda client, name: client.queue(name).configure(paused=True),
    "pause": lambda client, name: client.queue(name).pause_group("g"),
    "add": lambda client, name: client.counter(name).add(),
    "set": lambda client, name: client.counter(name).set(1),
    "barrier": lambda client, name: client.barrier(name, 1).wait(),
    "next": lambda client, name: client.sequence(name).next(),
    "lock": lambda client, name: client.lock(name).acquire(),
    "lead": lambda client, name: client.election(name).lead(print),
    "slots": lambda client, name: client.slots(name, 1).serve(print),
    "force": lambda client, name: client.force_release(name, "stale"),
    "hold": lambda client, name: client.safe_point(name).hold("h", at=2**62, ttl=60),
    "end hold": lambda client, name: client.safe_point(name).release("h"),
    "advance": lambda client, name: client.safe_point(name).advance(keep=0),
    "register": lambda client, name: client.service(name).register("10.0.0.7:80"),
}


@pytest.mark.parametrize("cause", ["forced", "session_closed"])
def test_each_write_fails_with_the_loss(
    client: Client, other: Client, name: str, cause: str
) -> None:
    with suppress(LockLost), client.lock(name + "lock") as grant:
        if cause == "forced":
            other.force_release(grant.name, "test")
        else:
            client.session().close()
        assert grant.wait_lost(WAIT)
        for write in WRITES.values():
            with pytest.raises(LockLost, match=f"{cause}.*despite_loss"):
                write(client, name)
        assert client.keys.get(name) is None and client.counter(name).get() == 0
        other.counter(name).add()
        with despite_loss():
            client.counter(name).add()
    assert client.counter(name).add() == 3


def test_a_write_that_an_outage_has_held_up_is_not_sent(
    proxied: Client, proxy: Proxy, other: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lose(_: object) -> None:
        await proxied._inner._engine.opened_session().close()  # type: ignore[union-attr]
        proxy.reject.clear()

    refusal = b'{"code": 14, "reason": "NOT_LEADER", "message": "", "may_have_applied": false}'
    proxy.rejection = b"HTTP/1.1 503 No\r\nContent-Length: %d\r\n\r\n%b" % (len(refusal), refusal)
    with pytest.raises(LockLost, match="despite_loss"), proxied.lock(name + "lock"):
        proxy.reject = {b"/v3/kv/txn"}
        monkeypatch.setattr("conclave._tasks.Backoff.pause", lose)
        proxied.keys.put(name, "stale")
    assert other.keys.get(name) is None


def test_reports_and_releases_pass(client: Client, other: Client, name: str) -> None:
    client.queue(name).put("")
    [job], inner = client.queue(name).take(), client.lock(name + "inner").acquire()
    with pytest.raises(LockLost, match=r"forced: test$"), client.lock(name) as grant:
        other.force_release(name, "test")
        grant.wait_lost(WAIT)
        job.complete()
        inner.release()
    other.lock(name + "inner", wait=0).acquire()


def test_only_an_open_block_that_is_lost_refuses(client: Client, other: Client, name: str) -> None:
    with client.lock(name) as grant:
        grant.release()
        client.counter(name).add()
    with suppress(LockLost), client.lock(name) as grant:
        heir = contextvars.copy_context()
        other.force_release(name, "test")
        grant.wait_lost(WAIT)
        with pytest.raises(LockLost):
            heir.run(client.counter(name).add)
    assert heir.run(client.counter(name).add) == 2


def test_a_lock_inside_despite_loss_counts(client: Client, other: Client, name: str) -> None:
    with despite_loss(), pytest.raises(LockLost, match="despite_loss"), client.lock(name) as grant:
        other.force_release(name, "test")
        grant.wait_lost(WAIT)
        client.counter(name).add()


def test_the_successor_waits_for_the_end_of_the_block(
    client: Client, other: Client, name: str
) -> None:
    with pytest.raises(LockLost), client.lock(name) as grant:
        other.force_release(name, "test")
        grant.wait_lost(WAIT)
        with pytest.raises(WaitTimeout):
            other.lock(name, wait=0.2).acquire()
    other.lock(name, wait=0).acquire()


def test_a_release_that_overtakes_the_event_has_the_reason(
    client: Client, other: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conclave._holdings.Holdings.apply", lambda *_: None)
    with pytest.raises(LockLost, match="forced: test"), client.lock(name):
        other.force_release(name, "test")


@pytest.mark.parametrize("kind", ["leader", "slot"])
def test_the_function_of_a_leader_or_slot(
    client: Client, other: Client, name: str, kind: str
) -> None:
    outcomes: list[str] = []
    stop = threading.Event()

    def serve(leader: Leadership) -> None:
        if not outcomes:
            other.force_release(leader.name, "test")
            leader.wait_lost(WAIT)
        else:
            stop.set()
            leader.wait_stepping_down(WAIT)
        try:
            client.counter(name).add()
            outcomes.append("applied")
        except LockLost:
            outcomes.append("refused")

    if kind == "leader":
        client.election(name).lead(serve, stop=stop)
    else:
        with serving(client.slots(name, 1), serve):
            assert stop.wait(WAIT)
    assert outcomes == ["refused", "applied"]


def test_the_handlers_of_a_worker_are_inside_its_block(
    client: Client, other: Client, name: str
) -> None:
    def handle(_: object) -> None:
        other.force_release(name, "test")
        grant.wait_lost(WAIT)
        client.counter(name).add()

    client.queue(name).put("")
    with pytest.raises(LockLost, match="despite_loss"), client.lock(name) as grant:
        client.queue(name).work(handle)
    assert client.counter(name).get() == 0


def test_a_worker_gives_back_what_it_gets_after_the_loss(
    client: Client, other: Client, name: str
) -> None:
    def lose_and_put() -> None:
        other.force_release(name, "test")
        grant.wait_lost(WAIT)
        other.queue(name).put("", attempts=1)

    with pytest.raises(LockLost, match="despite_loss"), client.lock(name) as grant:
        threading.Timer(0.5, lose_and_put).start()
        client.queue(name).work(lambda _: client.counter(name).add())
    assert other.queue(name).take(wait=WAIT)


def test_the_handlers_of_a_worker_share_its_excuse(
    client: Client, other: Client, name: str
) -> None:
    def handle(_: object) -> None:
        stop.set()
        client.counter(name).add()

    stop = threading.Event()
    client.queue(name).put("")
    with suppress(LockLost), client.lock(name + "lock") as grant, despite_loss():
        other.force_release(grant.name, "test")
        grant.wait_lost(WAIT)
        client.queue(name).work(handle, stop=stop)
    assert client.counter(name).get() == 1


@pytest.mark.parametrize("of_grant", [False, True])
def test_a_loss_cancels_an_async_block(
    cluster: Cluster, other: Client, name: str, of_grant: bool
) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client:
            lock = await client.lock(name).acquire() if of_grant else client.lock(name)
            with pytest.raises(LockLost, match="forced: test"):
                async with lock:
                    other.force_release(name, "test")
                    await asyncio.Event().wait()
            assert (task := asyncio.current_task()) and not task.cancelling()
            await client.lock(name, wait=0).acquire()

    asyncio.run(asyncio.wait_for(main(), WAIT))


def test_nested_async_blocks_end_with_the_loss(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client:
            with pytest.raises(LockLost, match="session_closed"):
                async with client.lock(name + "a"), client.lock(name + "b"):
                    await (await client.session()).close()
                    await asyncio.Event().wait()
            assert await client.counter(name).add() == 1

    asyncio.run(asyncio.wait_for(main(), WAIT))


def test_another_cancellation_is_not_taken_for_the_loss(
    cluster: Cluster, other: Client, name: str
) -> None:
    async def hold(client: aio.Client) -> None:
        async with client.lock(name):
            other.force_release(name, "test")
            try:
                await asyncio.Event().wait()
            finally:
                assert (task := asyncio.current_task()) and task.cancel()
                await asyncio.sleep(0)

    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client:
            holder = asyncio.create_task(hold(client))
            await asyncio.wait([holder], timeout=WAIT)
            assert holder.cancelled()

    asyncio.run(main())


@pytest.mark.parametrize("kind", ["lock", "leader", "slot"])
def test_despite_loss_postpones_the_cancellation(
    cluster: Cluster, other: Client, name: str, kind: str
) -> None:
    async def main() -> None:
        async def work(grant: aio.Grant | aio.Leadership) -> None:
            with despite_loss():
                other.force_release(grant.name, "test")
                await grant.wait_lost(WAIT)
                await client.counter(name).add()
            stop.set()
            await asyncio.Event().wait()

        stop = asyncio.Event()
        async with aio.connect(cluster.endpoints) as client:
            if kind == "lock":
                with pytest.raises(LockLost):
                    async with client.lock(name) as grant:
                        await work(grant)
            elif kind == "leader":
                await client.election(name).lead(work, stop=stop)
            else:
                await client.slots(name, 1).serve(work, stop=stop)

    asyncio.run(asyncio.wait_for(main(), WAIT))
    # A slot may be granted again before its member notices the stop.
    assert other.counter(name).get() >= 1
