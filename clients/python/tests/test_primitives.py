import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from harness import WAIT, contenders, until

import conclave
from conclave import Client, Conflict, Guard, LockLost, LockSpec, Loss, WaitTimeout
from conclave._settings import resolve
from conclave.testing import Cluster


def test_threads_that_share_a_lock_exclude_each_other(client: Client, name: str) -> None:
    lock, log = client.lock(name), []

    def enter(_: int) -> None:
        with lock as grant:
            log.append(grant.token)
            time.sleep(0.002)
            log.append(grant.token)

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(enter, range(64)))
    assert log == sorted(log) and len(set(log)) == 64


@pytest.mark.parametrize("wait", [0, 0.05])
def test_a_wait_times_out(client: Client, cluster: Cluster, name: str, wait: float) -> None:
    with client.lock(name), pytest.raises(WaitTimeout):
        client.lock(name, wait=wait).acquire()
    assert contenders(cluster, name) == 0


def test_a_downgrade_admits_readers_and_fails_exclusive_guards(client: Client, name: str) -> None:
    counter = client.counter(name)
    with client.lock(name) as grant:
        counter.add(guard=grant)
        grant.downgrade()
        with client.lock(name, shared=True, wait=0), pytest.raises(LockLost):
            counter.add(guard=grant)
        assert counter.add(guard=Guard(name, grant.token, allow_shared=True)) == 2


def test_a_semaphore_counts_permits(client: Client, name: str) -> None:
    one = client.lock(name, limit=3, wait=0)
    with client.lock(name, limit=3, permits=2), one, pytest.raises(WaitTimeout):
        one.acquire()


def test_losing_one_lock_of_a_set_frees_the_rest_on_release(client: Client, name: str) -> None:
    with pytest.raises(LockLost), client.lock(name, LockSpec(name + "b", shared=True)) as grant:
        assert client.is_held(name + "b", grant.token)
        client.force_release(name, "repair")
    client.lock(name, name + "b", wait=0).acquire()


def test_a_reentrant_lock_is_held_until_its_last_release(client: Client, name: str) -> None:
    lock = client.lock(name, owner="me", reentrant=True)
    with lock as outer:
        with lock as inner:
            assert inner.token == outer.token
        assert client.is_held(name, outer.token) and not outer.lost
    assert not client.is_held(name, outer.token) and outer.lost == Loss("released")


def test_an_exit_stack_holds_a_lock(client: Client, name: str) -> None:
    with ExitStack() as stack:
        grant = stack.enter_context(client.lock(name))
        assert client.is_held(name, grant.token)
    assert not client.is_held(name, grant.token)


def test_a_forced_release_is_reported_and_fences_writes(client: Client, name: str) -> None:
    grant = client.lock(name).acquire()
    client.keys.put("k" + name, "1", guard=grant)
    client.force_release(name, "repair")
    assert grant.wait_lost(WAIT) == Loss("forced", "repair")
    for stale in (
        lambda: client.keys.put("k" + name, "2", guard=grant),
        lambda: client.keys.delete("k" + name, guard=grant),
        lambda: client.queue(name).put("x", guard=grant),
        lambda: client.sequence("s" + name).next(guard=grant),
        grant.check,
        grant.release,
    ):
        with pytest.raises(LockLost):
            stale()


def test_closing_releases_locks_and_ends_waits(
    client: Client, other: Client, cluster: Cluster, name: str
) -> None:
    grant = client.lock(name).acquire()
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(client.lock(name).acquire)
        until(lambda: contenders(cluster, name) == 2)
        client.close()
        assert isinstance(waiting.exception(WAIT), conclave.Error)
    assert grant.lost == Loss("session_closed")
    other.lock(name, wait=0).acquire()
    with pytest.raises(conclave.Error, match="closed"):
        client.timestamp()


def test_observers_see_each_leader_and_value(client: Client, name: str) -> None:
    election = client.election(name)
    with election.observe() as changes:
        assert changes.next(WAIT) is None
        with election.campaign("a") as leadership:
            leadership.proclaim("b")
            assert election.leader() == conclave.Leader(leadership.token, b"b", client.session().id)
            with pytest.raises(WaitTimeout):
                election.campaign(wait=0).acquire()
        seen = [changes.next(WAIT) for _ in range(3)]
    assert [it and it.value for it in seen] == [b"a", b"b", None]
    assert list(changes) == []


def test_counters(client: Client, name: str) -> None:
    counter = client.counter(name)
    assert counter.get() == 0
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(counter.wait, 2**62, wait=WAIT)
        assert counter.add(2**62 + 1) == waiting.result() == 2**62 + 1
    with pytest.raises(Conflict):
        counter.add(max=0)
    with pytest.raises(Conflict):
        counter.set(1, expected=0)
    counter.set(-5)
    assert counter.delete() == -5


def test_a_barrier_releases_its_parties_together(client: Client, name: str) -> None:
    barrier = client.barrier(name, 3)
    with pytest.raises(WaitTimeout):
        barrier.wait(wait=0.01)
    with ThreadPoolExecutor(3) as threads:
        passages = list(threads.map(lambda _: barrier.wait(wait=WAIT), range(3)))
    assert {it.index for it in passages} == {0, 1, 2}
    assert len({it.generation for it in passages}) == 1


def test_sequences_and_timestamps_increase(client: Client, name: str) -> None:
    sequence = client.sequence(name)
    first, second = sequence.next("a"), sequence.next(ephemeral=True)
    assert (first.number, second.number) == (1, 2)
    client.session().close()
    assert [it.key for it in client.keys.scan(name)] == [first.key]
    sequence.forget()
    assert client.timestamp() < client.timestamps(10)[-1] < client.timestamp()


def test_endpoints_have_a_default_port() -> None:
    urls = resolve("[::1],https://node/,[::1]:1", {}).urls
    assert urls == ["http://[::1]:2379", "https://node:2379", "http://[::1]:1"]


def test_a_ca_excludes_plaintext_endpoints(monkeypatch: pytest.MonkeyPatch) -> None:
    refusal = "cacert is set, but http://b:1 would get plaintext; write https://"
    with pytest.raises(conclave.InvalidArgument, match=refusal):
        resolve("a, http://b:1 ", {"cacert": "ca.pem"})
    monkeypatch.setenv("CONCLAVE_CACERT", "ca.pem")
    with pytest.raises(conclave.InvalidArgument, match=refusal):
        resolve("http://b:1", {})
    with pytest.raises(conclave.InvalidArgument, match="HTTP://b:1"):
        resolve("HTTP://b:1", {})
    assert resolve("http://b:1", {"cacert": ""}).urls == ["http://b:1"]


def test_bad_input_is_rejected(client: Client, name: str) -> None:
    for call in (
        lambda: conclave.connect("no-port:"),
        lambda: conclave.connect("host/path"),
        lambda: conclave.connect("::1"),
        lambda: conclave.connect([]),
        lambda: conclave.connect(ttl=0),
        lambda: client.lock("").acquire(),
        lambda: client.lock(name, wait=-1),
        lambda: client.lock(name, reentrant=True),
        lambda: client.lock(name, limit=0).acquire(),
        lambda: client.counter(name).add(2**70),
        lambda: client.keys.delete("", prefix=True),
        lambda: client.queue(name).take(0),
        lambda: client.queue("").work(print),
        lambda: client.queue(name).work(print, concurrency=0),
        lambda: client.service(name).register("0.0.0.0:80"),
        lambda: client.service(name).register("host"),
    ):
        with pytest.raises(conclave.InvalidArgument):
            call()
    with pytest.raises(TypeError):
        client.queue(name).put("x", dealy=1)  # type: ignore[call-arg]
