"""Holders that hear nothing, hang or fail, and the minimum hold."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from datetime import timedelta
from queue import SimpleQueue
from typing import Any, NoReturn

import pytest
from harness import WAIT, Proxy, contenders, rejection, serving, until

import conclave
from conclave import Client, Leadership, Loss, Slot, aio
from conclave.testing import Cluster


def test_renewals_replace_a_silent_stream(cluster: Cluster, name: str) -> None:
    with Proxy(cluster.endpoints[0]) as proxy, conclave.connect(proxy.endpoint, ttl=9) as client:
        proxy.reject.add(b"/v1/session/watch")
        proxy.rejection_delay = WAIT
        kept, both = client.lock(name + "k").acquire(), client.lock(name + "a", name).acquire()
        client.force_release(name, "stuck")
        started = threading.Event()
        with serving(client.slots(name + "s", 1), lambda _: started.set()):
            assert both.wait_lost(WAIT) == Loss("forced", "stuck")
            assert started.wait(WAIT) and not kept.lost


def test_a_hung_call_costs_only_its_own_slot_after_a_lost_session(
    client: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    calls, finish = [0, 0], threading.Event()

    def work(slot: Slot) -> None:
        calls[slot.index] += 1
        slot.wait_stepping_down()
        if slot.index == 0:
            finish.wait(2 * WAIT)

    with serving(client.slots(name, 2), work):
        until(lambda: calls == [1, 1])
        client.session().close()
        until(lambda: calls == [1, 2] and f"{name}/0' is still running" in caplog.text)
        finish.set()
        until(lambda: calls == [2, 2])


def test_a_slot_loop_closes_its_lost_session_once_no_grant_is_in_use(
    cluster: Cluster, name: str
) -> None:
    with cluster.connect(ttl=600) as client:
        shards, lock = client.slots(name, 1), client.lock(name + "l").acquire()
        with serving(shards, Slot.wait_stepping_down, "a"):
            until(shards.members)
            state = client.session()._inner._state
            client._inner._engine.post(setattr, state, "_confirmed", state._confirmed - 600)
            client._inner._engine.post(state.end, Loss("session_expired"))
            until(lambda: len(shards.members()) == 2)
            assert client.is_held(lock.name, lock.token)
            with pytest.raises(conclave.LockLost):
                lock.release()
            until(lambda: [it.benched for it in shards.members()] == [0])


def test_a_slot_loop_keeps_its_lost_session_until_that_could_expire(
    cluster: Cluster, name: str
) -> None:
    with cluster.connect(ttl=600) as client:
        shards = client.slots(name, 2)
        with serving(shards, Slot.wait_stepping_down, "a"):
            until(shards.members)
            client._inner._engine.post(client.session()._inner._state.end, Loss("session_expired"))
            # The cluster gathers joins before it grants slots, so a close would come first.
            until(lambda: [bool(it.slots) for it in shards.members()][:1] == [True])
            until(lambda: len(shards.members()) == 2)


def test_members_show_benches_and_drains(client: Client, other: Client, name: str) -> None:
    shards = client.slots(name, 1)
    with serving(shards, Slot.wait_stepping_down, "a"):
        until(lambda: shards.owner(0))
        with serving(other.slots(name, 1), Slot.wait_stepping_down, "b"):
            until(lambda: len(shards.members()) == 2)
            client.force_release(f"{name}/0", "stuck")
            shards.drain("a")
            first = shards.members()[0]
            assert first.benched > 0 and first.bench_reason and first.drained
            shards.resume("a")
            until(lambda: shards.owner(0))
            assert shards.transfer(0).value == b"a"


def test_an_error_ends_a_leader_loop_at_a_stop_but_not_at_a_handover(
    cluster: Cluster, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    terms, stop = SimpleQueue[int](), threading.Event()

    def serve(leadership: Leadership) -> None:
        terms.put(leadership.token)
        leadership.wait_stepping_down()
        raise ValueError("broken")

    with ThreadPoolExecutor() as threads, cluster.connect() as client:
        loop = threads.submit(client.election(name).lead, serve, stop=stop)
        terms.get(timeout=WAIT)
        client.election(name).lead(id, priority=1, preempt_after=0)
        terms.get(timeout=WAIT)
        assert "ValueError: broken" in caplog.text
        stop.set()
        assert isinstance(loop.exception(WAIT), ValueError)


@pytest.mark.parametrize("api", ["blocking", "asyncio"])
def test_a_preferred_leader_that_fails_is_benched(
    cluster: Cluster, client: Client, name: str, api: str
) -> None:
    def fail(_: object) -> NoReturn:
        raise ValueError("broken")

    async def fail_async(leadership: aio.Leadership) -> None:
        fail(leadership)

    def wait_for_a_term(value: str, priority: int) -> None:
        election.lead(lambda _: led.append(value), value, priority=priority)

    election, led = client.election(name), list[str]()
    for _ in range(2):
        with pytest.raises(ValueError, match="broken"):
            if api == "blocking":
                election.lead(fail, "preferred", priority=9)
            else:
                asyncio.run(election._inner.lead(fail_async, "preferred", priority=9))
    with ThreadPoolExecutor() as threads, election.campaign("first"):
        threads.submit(wait_for_a_term, "backup", 0)
        until(lambda: contenders(cluster, name) == 2)
        threads.submit(wait_for_a_term, "preferred", 9)
        until(lambda: contenders(cluster, name) == 3)
    assert led == ["backup", "preferred"]


def test_a_transfer_outlasts_a_long_delay(
    cluster: Cluster, other: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The client adds its timeout to this.
    monkeypatch.setattr("conclave._elections.HANDOVER_PATIENCE", -WAIT + 0.2)
    with ThreadPoolExecutor() as threads, cluster.connect(timeout=WAIT) as client:
        stuck = other.election(name).campaign().acquire()
        threads.submit(client.election(name).campaign("new").acquire)
        until(lambda: contenders(cluster, name) == 2)
        transfer = threads.submit(client.election(name).transfer, within=0)
        assert stuck.wait_lost(WAIT) and not wait([transfer], timeout=0.5).done
        with pytest.raises(conclave.LockLost):
            stuck.release()
        assert transfer.result(WAIT).value == b"new"


def test_loops_outlast_a_full_cluster(
    cluster: Cluster, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    with (
        ThreadPoolExecutor() as threads,
        Proxy(cluster.endpoints[0]) as proxy,
        conclave.connect(proxy.endpoint) as client,
    ):
        proxy.reject |= {b"/v1/slots/join", b"/v1/election/campaign"}
        proxy.rejection = rejection(429, 8, "NO_SPACE")
        loop, shards = threads.submit(client.election(name + "e").lead, id), client.slots(name, 1)
        with serving(shards, Slot.wait_stepping_down):
            until(lambda: "joining again" in caplog.text and "campaigning again" in caplog.text)
            proxy.reject.clear()
            until(shards.members)
        loop.result(WAIT)


def test_a_minimum_hold_is_a_try_for_one_exclusive_lock(client: Client, name: str) -> None:
    bad = {"shared": True}, {"limit": 2}, {"wait": 1}, {"at_least": -1}, {"at_least": 86_400.001}
    for option in bad:
        options: dict[str, Any] = {"at_least": 1, **option}
        with pytest.raises(conclave.InvalidArgument):
            client.lock(name, **options)
    with pytest.raises(conclave.InvalidArgument):
        client.lock(name, "other", at_least=1)
    with client.lock(name + "outer"), client.lock(name, at_least=timedelta(hours=24)):
        pass
    with pytest.raises(conclave.WaitTimeout):
        client.lock(name, at_least=1).acquire()
