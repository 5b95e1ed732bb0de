"""Slots: spreading, stopping, and failures."""

import asyncio
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import SimpleQueue

import pytest
from harness import WAIT, Proxy, contenders, line, post, python, rejection, run, serving, until

import conclave
from conclave import Client, Slot, Slots, aio
from conclave._alarms import Alarm
from conclave.testing import Cluster

EXAMPLE = Path(__file__).parent.parent / "examples/shards.py"


class Work:
    """Records its calls, and whether two ran for one index at a time."""

    def __init__(self) -> None:
        self.running: dict[int, Slot] = {}
        self.tokens: list[int] = []
        self.has_overlapped = False
        self.may_end = threading.Event()
        self.may_end.set()

    def __call__(self, slot: Slot) -> None:
        if self.running.setdefault(slot.index, slot) is not slot:
            self.has_overlapped = True
        self.tokens.append(slot.token)
        slot.wait_stepping_down()
        self.may_end.wait(WAIT)
        del self.running[slot.index]


def shares(slots: Slots) -> list[int]:
    return [len(it.slots) for it in slots.members()]


def test_slots_spread_and_move_back(client: Client, other: Client, name: str) -> None:
    shards, work = client.slots(name, count=6), Work()
    assert shards.owner(0) is None and shards.members() == []
    with serving(shards, work, "a"):
        until(lambda: len(work.running) == 6)
        with serving(other.slots(name, 6), work, "b"):
            until(lambda: shares(shards) == [3, 3] and len(work.tokens) == 9)
            for member in shards.members():
                for index in member.slots:
                    owner, slot = shards.owner(index), work.running[index]
                    assert owner and (owner.value, owner.term) == (member.value, slot.token)
                    client.keys.put(name + "k", "x", guard=slot)
            work.running[0].proclaim("ready")
            assert (owner := shards.owner(0)) and owner.value == b"ready"
        until(lambda: len(work.tokens) == 12)
    assert shards.members() == [] and not work.running and not work.has_overlapped


def test_a_stop_hands_over_each_slot_once_its_work_has_ended(client: Client, name: str) -> None:
    shards, started, finish = client.slots(name, 2), SimpleQueue[Slot](), threading.Event()

    def work(slot: Slot) -> None:
        started.put(slot)
        slot.wait_stepping_down()
        if slot.index == 0:
            finish.wait(WAIT)
        client.counter(name + "c").add(guard=slot)

    with serving(shards, work) as stop:
        started.get(timeout=WAIT), started.get(timeout=WAIT)
        stop.set()
        until(lambda: [(it.slots, it.draining) for it in shards.members()] == [((0,), True)])
        finish.set()
    assert client.counter(name + "c").get() == 2 and shards.members() == [] and started.empty()


@pytest.mark.parametrize("interrupt", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_stops_a_sharded_service(
    cluster: Cluster, client: Client, name: str, interrupt: signal.Signals
) -> None:
    program = EXAMPLE.read_text().replace('"shards"', repr(name))
    prelude = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)\n"
    with python(cluster, "-c", prelude + program) as process:
        assert line(process).startswith("shard")
        process.send_signal(interrupt)
        _, errors = process.communicate(timeout=WAIT)
    if interrupt == signal.SIGINT:
        assert errors.startswith("Traceback") and errors.endswith("KeyboardInterrupt\n")
    else:
        assert (process.returncode, errors) == (0, "")
    assert client.slots(name, 16).members() == []


def test_a_stop_during_the_join_leaves(cluster: Cluster, other: Client, name: str) -> None:
    with Proxy(cluster.endpoints[0]) as proxy, conclave.connect(proxy.endpoint) as client:
        proxy.hold.add(b"/v1/slots/join")
        with serving(client.slots(name, 2), Work()):
            assert proxy.holding.wait(WAIT)
        assert other.slots(name, 2).members() == []


def test_a_refused_leave_abandons_the_session(cluster: Cluster, name: str) -> None:
    with Proxy(cluster.endpoints[0]) as proxy, conclave.connect(proxy.endpoint) as client:
        session, shards = client.session(), client.slots(name, 1)
        proxy.reject.add(b"/v1/slots/leave")
        proxy.rejection = rejection(401, 16, "LOGIN_NEEDED")
        with pytest.raises(conclave.Unauthenticated), serving(shards, Work()):
            until(shards.members)
        assert session.lost and session.lost.reason == "abandoned"


@pytest.mark.parametrize("loses_session", [False, True])
def test_a_lost_slot_is_served_again_after_its_call_has_ended(
    client: Client, name: str, loses_session: bool
) -> None:
    shards, work = client.slots(name, 1), Work()
    with serving(shards, work):
        until(lambda: work.running)
        work.may_end.clear()
        first = work.running[0]
        if loses_session:
            client.session().close()
        else:
            client.force_release(first.name, "test")
            until(lambda: shards.owner(0))
        assert first.wait_stepping_down(WAIT) and first.lost
        # Time for a second call to begin too early.
        time.sleep(0.5)
        work.may_end.set()
        until(lambda: len(work.tokens) == 2)
        assert client.is_held(first.name, work.tokens[1])
    assert not work.has_overlapped


def test_a_member_catches_up_on_missed_events(cluster: Cluster, other: Client, name: str) -> None:
    shards, work = other.slots(name, 4), Work()

    def is_in_step() -> bool:
        terms = {index: it.term for index in range(4) if (it := shards.owner(index))}
        tokens = {index: slot.token for index, slot in work.running.copy().items()}
        return len(terms) == 4 and terms == tokens

    with (
        Proxy(cluster.endpoints[0]) as proxy,
        conclave.connect(proxy.endpoint, ttl=600) as client,
        serving(client.slots(name, 4), work),
    ):
        until(is_in_step)
        proxy.reject.add(b"/v1/session/watch")
        proxy.lose.add(b"/v1/session/watch")
        for index in (2, 1, 0):
            # The member is not told, so it would not confirm that it has stopped.
            body = {"name": f"{name}/{index}", "reason": "test", "skip_delay": True}
            post(cluster.endpoints[0], "/v1/lock/force_release", **body)
            until(lambda: shares(shards) == [4])
        proxy.reject.clear()
        until(is_in_step)
        until(lambda: len(work.tokens) == 7)

        proxy.reject.add(b"/v1/session/watch")
        proxy.lose.add(b"/v1/session/watch")
        with serving(shards, work):
            until(lambda: len(shards.members()[0].stepping_down) == 2)
            proxy.reject.clear()
            until(lambda: shares(shards) == [2, 2] and is_in_step())
            until(lambda: len(work.tokens) == 9)
    assert not work.has_overlapped


def test_work_that_ends_by_itself_runs_again(
    client: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    tokens: list[int] = []

    def work(slot: Slot) -> None:
        tokens.append(slot.token)
        if len(tokens) == 1:
            raise ValueError("broken")
        if len(tokens) > 2:
            slot.wait_stepping_down()

    with serving(client.slots(name, 1), work):
        until(lambda: len(tokens) == 3)
    assert tokens[0] < tokens[1] < tokens[2]
    assert "ValueError: broken" in caplog.text and "returned before" in caplog.text


def test_moves_leave_nothing_behind_while_another_call_waits(
    cluster: Cluster, other: Client, name: str
) -> None:
    with other.lock(name + "l"), ThreadPoolExecutor() as threads, cluster.connect() as client:
        threads.submit(client.lock(name + "l").acquire)
        until(lambda: contenders(cluster, name + "l") == 2)
        shards = client.slots(name, 2)
        with serving(shards, Work()):
            until(lambda: shares(shards) == [2])
            with serving(other.slots(name, 2), Work()):
                until(lambda: shares(shards) == [1, 1])
        session = client._inner._engine.opened_session()
        assert session and not session.holdings and not session.holdings._early_step_downs


def test_bad_slots_are_rejected(client: Client, name: str) -> None:
    shards = client.slots(name, 2)
    for index in (-1, 2):
        with pytest.raises(conclave.InvalidArgument):
            shards.owner(index)
    with pytest.raises(TypeError):
        shards.serve(asyncio.sleep)  # type: ignore[arg-type]
    with serving(shards, Work()):
        until(shards.members)
        for count in (0, 3, 5000):
            with pytest.raises(conclave.Error) as raised:
                client.slots(name, count).serve(Work())
            assert raised.value.reason == "INVALID_COUNT"
        assert len(shards.members()) == 1


def test_closing_the_client_ends_serve(cluster: Cluster, name: str) -> None:
    client, work = cluster.connect(), Work()
    with ThreadPoolExecutor() as threads, client:
        member = threads.submit(client.slots(name, 2).serve, work)
        until(lambda: len(work.running) == 2)
    error = member.exception()
    assert isinstance(error, conclave.Error) and error.reason == "CLIENT_CLOSED"
    assert not work.running


def test_one_process_serves_1024_slots(cluster: Cluster, name: str) -> None:
    with cluster.connect(ttl=600) as client:
        session, shards, work = client.session(), client.slots(name, count=1024), Work()
        with serving(shards, work):
            # In steps, for a loaded machine.
            while (started := len(work.running)) < 1024:
                until(lambda: len(work.running) > started)
        assert not work.running and shards.members() == [] and not session.lost


def test_a_crowd_of_threads_wakes_in_turns(
    client: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    timed_out: set[int] = set()
    rung, ring = threading.Event(), Alarm.ring

    def record(alarm: Alarm) -> None:
        rung.set()
        ring(alarm)

    def work(slot: Slot) -> None:
        if not slot.wait_stepping_down(0.5):
            timed_out.add(slot.index)
        slot.wait_stepping_down()

    monkeypatch.setattr(Alarm, "ring", record)
    with serving(client.slots(name, 200), work):
        until(lambda: len(timed_out) == 200)
    assert rung.is_set()


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_async_work_is_cancelled_by_a_loss_but_not_by_a_stop(
    cluster: Cluster, name: str, is_cancelled: bool
) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client, asyncio.timeout(WAIT):
            shards, stop = client.slots(name, 1), asyncio.Event()
            started, finished = asyncio.Queue[aio.Slot](), []

            async def work(slot: aio.Slot) -> None:
                started.put_nowait(slot)
                try:
                    await stop.wait()
                    await slot.wait_stepping_down()
                finally:
                    is_held = await client.is_held(slot.name, slot.token)
                    finished.append((is_held, stop.is_set()))

            member = asyncio.create_task(shards.serve(work, "a", stop=stop))
            await client.force_release((await started.get()).name, "test")
            slot, owner = await started.get(), await shards.owner(0)
            assert owner and (owner.term, slot.index) == (slot.token, 0)
            if is_cancelled:
                member.cancel()
            else:
                stop.set()
            await asyncio.wait([member])
            assert member.cancelled() if is_cancelled else member.exception() is None
            assert finished == [(False, False), (True, not is_cancelled)]
            assert await shards.members() == []

    asyncio.run(main())


GEVENT = """
from gevent import monkey; monkey.patch_all()
import conclave, sys, threading

def work(slot):
    stop.set()
    print(slot.wait_stepping_down(), slot.lost)

stop = threading.Event()
with conclave.connect() as client:
    client.slots(sys.argv[1], 1).serve(work, stop=stop)
"""


def test_slots_are_served_under_gevent(cluster: Cluster, name: str) -> None:
    assert run(cluster, GEVENT, name) == "True None"
