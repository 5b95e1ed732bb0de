"""Puts of concurrent threads that share direct calls."""

import math
import os
import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any, cast
from unittest import mock

import pytest
from harness import WAIT, Proxy, response, run, until
from test_direct import PUT, TIMES, WARM, bodies, line_of, stalled

import conclave
from conclave import Client
from conclave._combiner import _Combiner
from conclave.testing import Cluster


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("CONCLAVE_DIRECT_CALLS", raising=False)
    for constant, value in TIMES.items():
        monkeypatch.setattr(f"conclave._direct.{constant}", value)


class Crowd:
    """A client whose puts all count as concurrent. Its combiner waits for `depart`."""

    def __init__(self, client: Client, name: str, threads: ThreadPoolExecutor) -> None:
        line_of(client)
        self.client, self.queue, self._threads = client, client.queue(name), threads
        self.engine = client._inner._engine
        self.engine.direct._crowded_until = math.inf
        self.combiner = self.engine.combiners._current = _Combiner(self.engine, name)
        self.requests = client.session()._inner._state.requests

    def board(self, *calls: Callable[[], int]) -> list[Future[int]]:
        futures = []
        for call in calls:
            waiting = self.combiner._puts.qsize() + 1
            futures.append(self._threads.submit(call))
            until(partial(self._has, waiting))
        return futures

    def puts(self, texts: str) -> list[Future[int]]:
        return self.board(*(partial(self.queue.put, it) for it in texts))

    def depart(self) -> Future[None]:
        return self._threads.submit(self.combiner.run)

    def bodies(self) -> list[bytes]:
        return bodies(self.client, self.queue._inner.name)

    def _has(self, count: int) -> bool:
        return self.combiner._puts.qsize() == count


@pytest.fixture
def crowd(proxy: Proxy, name: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Crowd]:
    monkeypatch.setattr("conclave._direct.CROWDED_FOR", math.inf)
    with ThreadPoolExecutor(8) as threads, conclave.connect(proxy.endpoint, ttl=600) as client:
        yield Crowd(client, name, threads)


def error_of(put: Future[int]) -> conclave.Error:
    error = put.exception(WAIT)
    assert isinstance(error, conclave.Error)
    return error


def test_puts_share_a_request_without_the_clients_thread(crowd: Crowd) -> None:
    before = crowd.requests.last
    with stalled(crowd.client):
        puts = crowd.puts("abc")
        crowd.depart()
        numbers = [it.result(WAIT) for it in puts]
    assert [(job.number, job.body) for job in crowd.queue.find()] == [
        *zip(numbers, [b"a", b"b", b"c"], strict=True)
    ]
    assert crowd.requests.last == before + 1 and not crowd.requests.unfinished


@pytest.mark.parametrize("fault", ["lose", "truncate"])
def test_puts_without_a_response_apply_once(proxy: Proxy, crowd: Crowd, fault: str) -> None:
    getattr(proxy, fault).add(PUT)
    puts = crowd.puts("abc")
    crowd.depart()
    assert [it.result(WAIT) for it in puts] == [job.number for job in crowd.queue.find()]
    assert not getattr(proxy, fault) and not crowd.requests.unfinished


@pytest.mark.parametrize(
    ("options", "kind"),
    [({"attempts": 2**32}, conclave.InvalidArgument), ({"headers": {"a": b"not text"}}, TypeError)],
)
def test_a_bad_job_fails_alone(crowd: Crowd, options: Any, kind: type[Exception]) -> None:
    good, bad = crowd.board(partial(crowd.queue.put, "a"), partial(crowd.queue.put, "b", **options))
    crowd.depart()
    assert isinstance(bad.exception(WAIT), kind)
    assert [good.result(WAIT)] == [job.number for job in crowd.queue.find()]
    assert not crowd.requests.unfinished


def test_puts_that_may_have_applied_are_not_sent_again(proxy: Proxy, crowd: Crowd) -> None:
    proxy.hold.add(PUT)
    puts = crowd.puts("ab")
    crowd.depart()
    assert proxy.holding.wait(WAIT)
    proxy.reject.add(PUT)
    proxy.rejection, proxy.cut = response(400, ""), True
    proxy.resume.set()
    assert all(error_of(it).may_have_applied for it in puts)
    assert proxy.rejected == 1 and crowd.bodies() == [b"a", b"b"]


def test_closing_tells_which_puts_were_sent(proxy: Proxy, crowd: Crowd) -> None:
    proxy.hold.add(PUT)
    proxy.cut = True
    puts = crowd.puts("a")
    crowd.depart()
    assert proxy.holding.wait(WAIT)
    puts += crowd.puts("b")
    crowd.client.close()
    proxy.resume.set()
    assert [(it.reason, it.may_have_applied) for it in map(error_of, puts)] == [
        ("CLIENT_CLOSED", True),
        ("CLIENT_CLOSED", False),
    ]


def test_a_deadline_ends_only_its_own_put(proxy: Proxy, crowd: Crowd) -> None:
    def hurried() -> int:
        with conclave.deadline(1):
            return crowd.queue.put("b")

    proxy.reject.add(PUT)
    proxy.rejection = response(502, "<html>")
    [other] = crowd.puts("a")
    # Otherwise the deadline would be too near for a direct call.
    with mock.patch("conclave._direct.current_deadline", mock.Mock(get=lambda: math.inf)):
        [late] = crowd.board(hurried)
    crowd.depart()
    assert isinstance(late.exception(WAIT), conclave.DeadlineExceeded)
    proxy.reject.clear()
    other.result(WAIT)
    assert crowd.bodies().count(b"a") == 1


def test_a_late_combiner_loses_its_job_to_the_clients_thread(
    crowd: Crowd, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conclave._direct.PATIENCE", 0.01)
    crowd.queue.put("a")
    crowd.depart().result(WAIT)
    assert crowd.bodies() == [b"a"]


def test_an_interrupted_put_that_was_not_sent_is_dropped(crowd: Crowd) -> None:
    def interrupt() -> None:
        until(lambda: crowd.combiner._puts.qsize() == 2)
        os.kill(os.getpid(), signal.SIGUSR1)

    [other] = crowd.puts("a")
    previous = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            threading.Thread(target=interrupt).start()
            crowd.queue.put("dropped")
    finally:
        signal.signal(signal.SIGUSR1, previous)
    crowd.depart().result(WAIT)
    other.result(WAIT)
    assert crowd.bodies() == [b"a"]


def test_other_jobs_do_not_wait_for_the_combiner(crowd: Crowd, name: str) -> None:
    crowd.client.queue(f"{name}-other").put("x")
    crowd.queue.put("x", key="shared")
    crowd.queue.put("x", group="ordered")
    crowd.queue.put("x", guard=crowd.client.lock(name).acquire())
    crowd.queue.put(bytes(9000))
    assert crowd.combiner._puts.empty()


def test_an_idle_combiner_makes_way_for_another_queue(crowd: Crowd, name: str) -> None:
    crowd.depart().result(WAIT)
    crowd.client.queue(f"{name}-other").put("x")
    assert cast(_Combiner, crowd.engine.combiners._current).queue == f"{name}-other"


def test_a_put_needs_no_new_thread(crowd: Crowd) -> None:
    crowd.depart().result(WAIT)
    with mock.patch("conclave._combiner.NativeThread.start", side_effect=RuntimeError):
        crowd.queue.put("a")
    assert crowd.bodies() == [b"a"]


def test_each_of_many_threads_gets_its_own_number(client: Client, name: str) -> None:
    line_of(client)
    with ThreadPoolExecutor(8) as threads:
        numbers = list(threads.map(client.queue(name).put, map(str, range(400))))
    stored = {job.number: int(job.body) for job in client.queue(name).find()}
    assert stored == {number: index for index, number in enumerate(numbers)}


FORK = """
conclave._combiner.IDLE_MAX, direct._crowded_until = 600, float("inf")
queue.put("parent")
if child := os.fork():
    print(os.waitpid(child, 0)[1], len(queue.find()))
else:
    queue.put("child")
"""


def test_a_combiner_hinders_neither_a_fork_nor_an_exit(cluster: Cluster, name: str) -> None:
    assert run(cluster, WARM + FORK, name) == "0 2"
