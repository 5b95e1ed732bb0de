"""Deadlines, leader loops and watches without a server, and proxies in between."""

import asyncio
import queue
import signal
import socket
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from harness import (
    WAIT,
    Balancer,
    Proxy,
    contenders,
    free_port,
    halt,
    leader,
    rejection,
    response,
    server,
    until,
    working,
)

import conclave
from conclave import Client, DeadlineExceeded, Leadership, aio
from conclave._tasks import Backoff
from conclave.testing import Cluster


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "hung"])
def test_deadlines_hold_without_a_server(fault: signal.Signals) -> None:
    with Cluster() as cluster, cluster.connect(ttl=600, timeout=2) as client:
        with conclave.deadline(3), client.lock("held"):
            halt(cluster.pids[0], fault)
        with pytest.raises(DeadlineExceeded, match=cluster.endpoints[0]), conclave.deadline(0.2):
            client.queue("q").put("x")
        with ThreadPoolExecutor() as threads:
            calls: list[Future[Any]] = [
                threads.submit(client.lock("a", wait=0).acquire),
                threads.submit(client.queue("q").take, wait=0.1),
                threads.submit(client.counter("c").wait, 1, wait=0.1),
                threads.submit(client.barrier("b", 2).wait, wait=0.1),
            ]
            for call in calls:
                assert isinstance(call.exception(WAIT), DeadlineExceeded)


def test_a_deadline_withdraws_a_wait(client: Client, cluster: Cluster, name: str) -> None:
    with client.lock(name):
        with pytest.raises(DeadlineExceeded), conclave.deadline(0.2), conclave.deadline(600):
            client.lock(name).acquire()
        until(lambda: contenders(cluster, name) == 1)


def test_a_leader_loop_outlasts_an_outage(cluster: Cluster, tmp_path: Path) -> None:
    port, stop = free_port(), threading.Event()
    terms: queue.Queue[Leadership] = queue.Queue()

    def serve(leadership: Leadership) -> None:
        terms.put(leadership)
        leadership.wait_lost()
        leadership.check()

    with (
        ThreadPoolExecutor() as threads,
        conclave.connect(f"127.0.0.1:{port}", ttl=3, timeout=0.2) as client,
    ):
        loop = threads.submit(client.election("e").lead, serve, stop=stop)
        for _ in range(2):
            with server(cluster.binary, tmp_path, port):
                term = terms.get(timeout=WAIT)
            assert term.wait_lost(WAIT)
        stop.set()
        loop.result(WAIT)


def test_an_async_term_is_cancelled_when_it_ends(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client, asyncio.timeout(WAIT):
            terms = []

            async def serve(leadership: aio.Leadership) -> None:
                terms.append(leadership.token)
                if len(terms) == 2:
                    raise ValueError
                await client.force_release(name, "test")
                await asyncio.Event().wait()

            with pytest.raises(ValueError):
                await client.election(name).lead(serve)
            assert await client.election(name).leader() is None

    asyncio.run(main())


def test_a_watch_reports_a_server_without_its_data(cluster: Cluster, tmp_path: Path) -> None:
    port = free_port()
    with conclave.connect(f"127.0.0.1:{port}") as client:
        with server(cluster.binary, tmp_path / "first", port):
            events = client.keys.watch("k")
            client.keys.put("k", "x")
            assert events.next(WAIT).value == b"x"
        with server(cluster.binary, tmp_path / "second", port):
            with pytest.raises(conclave.Error) as raised:
                events.next(WAIT)
            assert raised.value.reason == "REVISION_COMPACTED"


def test_a_session_leaves_hung_connections(cluster: Cluster, name: str) -> None:
    with Balancer(cluster.endpoints) as front, conclave.connect(front.endpoint, ttl=4) as client:
        grant = client.lock(name).acquire()
        # Leaves more idle connections than there is time to try.
        with ThreadPoolExecutor(30) as threads:
            list(threads.map(lambda n: client.queue(name).take(wait=0.3), range(30)))
        front.hung |= set(front.connections)
        assert grant.wait_lost(4.5) is None
        grant.release()


def test_calls_leave_the_hung_first_address_of_a_name(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as hung:
        addresses = [hung.getsockname(), ("127.0.0.1", int(cluster.endpoints[0].split(":")[1]))]

        async def resolve(*_: object, **__: object) -> object:
            return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", it) for it in addresses]

        monkeypatch.setattr("conclave._loop.Loop.getaddrinfo", resolve)
        monkeypatch.setattr("conclave._transport.ATTEMPT_TIMEOUT", 0.5)
        with conclave.connect(f"localhost:{addresses[0][1]}") as client:
            assert client.timestamp()


def test_renewals_follow_a_host_name_that_has_moved(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def resolve(*_: object, **__: object) -> object:
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))]

    def renews() -> bool:
        attempt = transport.attempt(0, "/v1/session/renew", body, WAIT, pool=transport.unused)
        with suppress(conclave.Unavailable):
            return bool(client._inner._engine.block(attempt))
        return False

    monkeypatch.setattr("conclave._loop.Loop.getaddrinfo", resolve)
    with conclave.connect("conclave_1:2379", ttl=600) as client:
        with Proxy(cluster.endpoints[0]) as old:
            port = old.server_address[1]
            body, transport = {"session_id": client.session().id}, client._inner._engine.transport
            assert renews()
        port = int(cluster.endpoints[0].split(":")[1])
        assert renews() or renews()


def test_a_watch_leaves_a_hung_member_behind_one_address(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("conclave._transport.MEMBER_MISSED", 1)
    monkeypatch.setattr("conclave._transport.MEMBER_HUNG", 4)
    with Cluster(3) as cluster:
        healthy = leader(cluster)
        with (
            Balancer([cluster.endpoints[healthy - 1]]) as front,
            conclave.connect(front.endpoint) as client,
        ):
            events = client.keys.watch("k")
            client.keys.put("k", "before")
            assert events.next(WAIT).value == b"before"
            # The watches take the idle connections, so no call can notice the hung member.
            others = [client.election("e").observe() for _ in range(3)]
            assert [it.next(WAIT) for it in others] == [None] * 3
            front.ports = [int(cluster.endpoints[healthy].split(":")[1])]
            halt(cluster.pids[healthy - 1], signal.SIGSTOP)
            client.timestamp()
            with conclave.connect(cluster.endpoints[healthy]) as direct:
                direct.keys.put("k", "after")
            assert events.next(WAIT).value == b"after"


@pytest.mark.parametrize("endpoints", [1, 2])
def test_a_take_that_the_client_ends_is_repeated_at_once(
    cluster: Cluster, name: str, monkeypatch: pytest.MonkeyPatch, endpoints: int
) -> None:
    pauses: list[Backoff] = []

    class Recorded(Backoff):
        async def pause(self) -> None:
            pauses.append(self)

    monkeypatch.setattr("conclave._transport.SILENCE_MAX", 0.5)
    monkeypatch.setattr("conclave._transport.Backoff", Recorded)
    addresses = cluster.endpoints[:1] * endpoints
    with ThreadPoolExecutor() as threads, conclave.connect(addresses) as client:
        take = threads.submit(client.queue(name).take)
        until(lambda: len(set(pauses)) >= 3)
        number = client.queue(name).put("x")
        assert [(job.number, job.attempt) for job in take.result(WAIT)] == [(number, 1)]


def test_a_wait_for_a_result_is_retried_at_its_end(cluster: Cluster, name: str) -> None:
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        conclave.connect(proxy.endpoint, timeout=3) as client,
    ):
        number = client.queue(name).put("x", keep_result=60)
        proxy.lose.add(b"/v1/queue/wait")
        with pytest.raises(conclave.WaitTimeout):
            client.queue(name).result(number, wait=3)


@pytest.mark.parametrize("leads", [False, True], ids=["worker", "leader"])
def test_loops_outlast_a_late_token_file(
    cluster: Cluster, name: str, tmp_path: Path, caplog: pytest.LogCaptureFixture, leads: bool
) -> None:
    file, stop = tmp_path / "token", threading.Event()
    file.write_text("expiring")
    with (
        ThreadPoolExecutor() as threads,
        Proxy(cluster.endpoints[0]) as proxy,
        conclave.connect(proxy.endpoint, token_file=str(file)) as client,
    ):
        run = client.election(name).lead if leads else client.queue(name).work
        proxy.rejection = rejection(401, 16, "UNAUTHENTICATED", "the token expired")
        proxy.reject_text.add(b"expiring")
        # A file that has never worked is a mistake.
        with pytest.raises(conclave.Unauthenticated):
            run(print)
        proxy.reject_text.clear()
        client.queue(name).put("x")
        proxy.reject_text.add(b"expiring")
        loop = threads.submit(lambda: run(lambda _: stop.set(), stop=stop))
        until(lambda: loop.done() or "the token expired" in caplog.text)
        file.write_text("fresh")
        loop.result(WAIT)
        assert stop.is_set()


@pytest.mark.parametrize("leads", [False, True], ids=["worker", "leader"])
def test_loops_outlast_a_proxys_404(
    cluster: Cluster, name: str, caplog: pytest.LogCaptureFixture, leads: bool
) -> None:
    stop = threading.Event()
    with (
        ThreadPoolExecutor() as threads,
        Proxy(cluster.endpoints[0]) as proxy,
        conclave.connect(proxy.endpoint) as client,
    ):
        run = client.election(name).lead if leads else client.queue(name).work
        proxy.rejection = response(404, "<html>")
        proxy.reject_text.add(b"POST")
        # An address that has never worked is a mistake.
        with pytest.raises(conclave.Error, match="HTTP 404"):
            run(print)
        proxy.reject_text.clear()
        client.queue(name).put("x")
        proxy.reject_text.add(b"POST")
        with pytest.raises(conclave.Error, match="HTTP 404"):
            client.queue(name).put("y")
        loop = threads.submit(lambda: run(lambda _: stop.set(), stop=stop))
        until(lambda: loop.done() or "HTTP 404" in caplog.text)
        proxy.reject_text.clear()
        loop.result(WAIT)
        assert stop.is_set()


def test_a_release_outlasts_a_proxys_404(
    cluster: Cluster, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("DEBUG", "conclave")
    with (
        ThreadPoolExecutor() as threads,
        Proxy(cluster.endpoints[0]) as proxy,
        conclave.connect(proxy.endpoint) as client,
    ):
        proxy.rejection = response(404, "<html>")
        proxy.reject.add(b"/v1/lock/release")
        release = threads.submit(client.lock(name).acquire().release)
        until(lambda: release.done() or "HTTP 404" in caplog.text)
        proxy.reject.clear()
        release.result(WAIT)
        assert contenders(cluster, name) == 0


@pytest.mark.parametrize("page", ["<html>", {"message": "too large"}], ids=["html", "json"])
def test_a_proxys_413_is_final(cluster: Cluster, name: str, page: object) -> None:
    with Proxy(cluster.endpoints[0]) as proxy, conclave.connect(proxy.endpoint) as client:
        proxy.reject.add(b"/v1/queue/put")
        proxy.rejection, proxy.reset = response(413, page), True
        for size in (1, 1_000_000, 10_000_000):
            with pytest.raises(conclave.InvalidArgument) as raised, conclave.deadline(WAIT):
                client.queue(name).put(bytes(size))
            assert raised.value.reason == "REQUEST_TOO_LARGE"


def test_a_proxys_502_in_json_is_retried(cluster: Cluster) -> None:
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        conclave.connect([proxy.endpoint, cluster.endpoints[0]]) as client,
    ):
        proxy.reject.add(b"/v1/oracle/get")
        proxy.rejection = response(502, {"message": "no upstream"})
        assert client.timestamp()


def test_a_hung_login_is_repeated(cluster: Cluster) -> None:
    with Proxy(cluster.endpoints[0]) as proxy:
        proxy.hold.add(b"/v3/auth/authenticate")
        # Shorter than the timeout of the first login.
        with conclave.connect(proxy.endpoint, user="ann:secret", timeout=14) as client:
            assert client.timestamp()
        assert proxy.holding.is_set()


@pytest.mark.parametrize("servers", [1, 2])
def test_a_slow_rejection_of_a_login_is_reported(cluster: Cluster, servers: int) -> None:
    with Proxy(cluster.endpoints[0]) as first, Proxy(cluster.endpoints[0]) as second:
        for proxy in (first, second):
            proxy.reject.add(b"/v3/auth/authenticate")
            # Longer than an attempt.
            proxy.rejection, proxy.rejection_delay = rejection(400, 3, "LOGIN_FAILED", "wrong"), 4.5
        endpoints = [first.endpoint, second.endpoint][:servers]
        with (
            conclave.connect(endpoints, user="ann:secret", timeout=WAIT) as client,
            pytest.raises(conclave.Error, match="wrong"),
        ):
            client.timestamp()


def test_stuck_reports_delay_no_release(cluster: Cluster, name: str) -> None:
    jobs = 40  # More than the reports that can be in flight.
    started = threading.Barrier(jobs + 1, timeout=WAIT)

    def fail(job: conclave.Job) -> None:
        started.wait()
        job.fail("stuck", dead=True)

    with (
        ThreadPoolExecutor() as threads,
        Proxy(cluster.endpoints[0]) as proxy,
        conclave.connect(proxy.endpoint, ttl=10 * WAIT) as client,
    ):
        lock = client.lock(name).acquire()
        client.put_jobs([conclave.NewJob(name, "")] * jobs)
        proxy.reject |= {b"/v1/queue/finish"}
        with working(client.queue(name), fail, jobs):
            try:
                started.wait()
                until(lambda: proxy.rejected > 2 * jobs)
                threads.submit(lock.release)
                until(lambda: contenders(cluster, name) == 0)
            finally:
                proxy.reject.clear()
