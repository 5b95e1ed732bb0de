"""Calls that a lone caller sends from its own thread."""

import json
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from types import ModuleType
from typing import Any
from unittest import mock

import pytest
from harness import (
    WAIT,
    Balancer,
    Proxy,
    free_port,
    halt,
    leader,
    post,
    rejection,
    response,
    run,
    until,
)

import conclave
from conclave import Client
from conclave._app_links import app_client
from conclave._engine import _Call
from conclave._requests import Request, Requests
from conclave._wire import encode
from conclave.testing import Cluster

PUT, TXN, RELEASE = b"/v1/queue/put", b"/v3/kv/txn", b"/v1/lock/release"
LARGE = bytes(range(256)) * 4000
NGINX = Path(__file__).parents[3] / "target/tools/nginx/usr/sbin/nginx"
# Server-side includes make the length of a response unknown, so it is sent in chunks.
NGINX_CONFIGURATION = """
daemon off; master_process off; pid nginx.pid; events {}
http {
    access_log off; client_max_body_size 4k; keepalive_requests 5; ssi on; ssi_types *;
    client_body_temp_path .; proxy_temp_path .;
    fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server { listen 127.0.0.1:%d; location / { proxy_pass http://%s; proxy_http_version 1.1; } }
}
"""
# No outcome may depend on the machine's speed.
TIMES = {"PATIENCE": WAIT, "FREQUENT": 600, "IDLE_MAX": 600, "FUTILE_PAUSE": 0}


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("CONCLAVE_DIRECT_CALLS", raising=False)
    for constant, value in TIMES.items():
        monkeypatch.setattr(f"conclave._direct.{constant}", value)


def line_of(client: Client) -> Any:
    """Puts jobs in another queue until they are direct."""

    def is_direct() -> bool:
        client.queue("warm-up").put("x")
        return bool(direct._line and direct._line.has_served and not direct._line.is_retired)

    direct = client._inner._engine.direct
    until(is_direct)
    return direct._line


def bodies(client: Client, name: str) -> list[bytes]:
    return [job.body for job in client.queue(name).find()]


@contextmanager
def stalled(client: Client) -> Iterator[None]:
    """The client's thread does nothing in this block."""
    is_stalled, may_resume = threading.Event(), threading.Event()
    client._inner._engine.post(lambda: (is_stalled.set(), may_resume.wait()))  # type: ignore[func-returns-value]
    try:
        assert is_stalled.wait(WAIT)
        yield
    finally:
        may_resume.set()


@pytest.fixture
def proxied(proxy: Proxy) -> Iterator[Client]:
    with conclave.connect(proxy.endpoint, ttl=600) as client:
        line_of(client)
        yield client


def test_a_lone_caller_needs_no_other_thread(client: Client, name: str) -> None:
    queue, grant = client.queue(name), client.lock(name).acquire()
    line_of(client)
    with stalled(client):
        first = queue.submit("a", key="k", guard=grant)
        assert queue.submit("b", key="k") == (first.number, True)
        queue._inner._put_message("c", {"key": "once"})
    assert bodies(client, name) == [b"a", b"c"]
    assert not client.session()._inner._state.requests.unfinished


def test_other_small_calls_need_no_other_thread(client: Client, name: str) -> None:
    grant = client.lock(f"{name}-lock").acquire()
    client.keys.put(f"{name}/large", LARGE)
    job = client.queue(name).job(client.queue(name).put("x"))
    line_of(client)
    with stalled(client):
        revision = client.keys.put(f"{name}/small", "a", ttl=600, guard=grant)
        with pytest.raises(conclave.Conflict) as raised:
            client.keys.put(f"{name}/small", "b", if_revision=revision - 1)
        assert not raised.value.may_have_applied
        assert [it.value for it in client.keys.scan(f"{name}/")] == [LARGE, b"a"]
        assert client.timestamp() < client.timestamp()
        assert client.counter(f"{name}-count").add(2) == 2
        assert job.cancel() and job.status() is None
        grant.release()
        assert grant.lost == conclave.Loss("released")
        assert not client.is_held(grant.name, grant.token)
    grant.release()
    state = client.session()._inner._state
    assert not state.requests.unfinished and not state.holdings


def test_direct_calls_open_no_session(client: Client, name: str) -> None:
    engine = client._inner._engine
    until(lambda: client.timestamp() and engine.direct._line and engine.direct._line.has_served)
    assert engine.live_session() is None
    # This call begins directly, and moves to the client's thread for its session.
    client.keys.put(name, "x", ephemeral=True)
    assert version(client, name) == 1


def test_releases_alone_get_a_connection(client: Client, name: str) -> None:
    def has_released_directly() -> bool:
        client.lock(name).acquire().release()
        return bool(direct._line and direct._line.has_served)

    direct = client._inner._engine.direct
    until(has_released_directly)


def test_a_rejection_is_final_and_keeps_the_connection(client: Client, name: str) -> None:
    line, transport = line_of(client), client._inner._engine.transport
    with mock.patch.object(transport, "_send", wraps=transport._send) as sent:
        with pytest.raises(conclave.Conflict):
            client.counter(name).add(max=0)
        with pytest.raises(conclave.LockLost):
            client.keys.put(name, "x", guard=conclave.Guard(name, 1))
    assert name not in str(sent.call_args_list) and not line.is_retired


def test_calls_for_keys_keep_the_leaders_connection(cluster: Cluster, name: str) -> None:
    with conclave.connect(cluster.endpoints * 2) as client:
        line = line_of(client)
        client.keys.get(name)
        assert not line.is_retired


def version(client: Client, key: str) -> int:
    return found.version if (found := client.keys.get(key)) else 0


def test_a_late_write_of_a_key_is_awaited(
    proxy: Proxy, proxied: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conclave._direct.PATIENCE", 0.05)
    own = line_of(proxied)._connection._socket
    proxy.hold.add(TXN)
    with ThreadPoolExecutor() as threads:
        put = threads.submit(proxied.keys.put, name, "x")
        until(lambda: proxied._inner._engine.calls)
        proxy.resume.set()
        put.result(WAIT)
    assert version(proxied, name) == 1 and own.fileno() == -1


@pytest.mark.parametrize("fault", ["lose", "truncate"])
def test_a_write_of_a_key_is_not_repeated_but_a_read_is(
    proxy: Proxy, proxied: Client, name: str, fault: str
) -> None:
    getattr(proxy, fault).add(TXN)
    with pytest.raises(conclave.Unavailable) as raised:
        proxied.keys.put(name, "x")
    assert raised.value.may_have_applied
    line_of(proxied)
    getattr(proxy, fault).add(b"/v3/kv/range")
    assert version(proxied, name) == 1 and not getattr(proxy, fault)


@pytest.mark.parametrize("status", [404, 502])
def test_a_write_that_a_proxy_may_have_forwarded_is_not_repeated(
    proxy: Proxy, proxied: Client, name: str, status: int
) -> None:
    proxy.reject.add(TXN)
    proxy.rejection = response(status, "<html>")
    with pytest.raises(conclave.Error, match=f"HTTP {status}"):
        proxied.keys.put(name, "x")
    assert proxy.rejected == 1


def test_a_write_that_a_member_has_refused_is_repeated(
    proxy: Proxy, proxied: Client, name: str
) -> None:
    proxy.reject.add(TXN)
    proxy.rejection = response(503, {"code": 14, "message": "etcdserver: no leader"})
    with ThreadPoolExecutor() as threads:
        put = threads.submit(proxied.keys.put, name, "x")
        until(lambda: proxy.rejected > 1)
        proxy.reject.clear()
        put.result(WAIT)
    assert version(proxied, name) == 1


def test_a_deadline_ends_the_wait_for_a_late_write(
    proxy: Proxy, proxied: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conclave._direct.PATIENCE", 0.05)
    own = line_of(proxied)._connection._socket
    proxy.hold.add(TXN)
    with pytest.raises(conclave.DeadlineExceeded) as raised, conclave.deadline(0.4):
        proxied.keys.put(name, "x")
    assert raised.value.may_have_applied and own.fileno() == -1


def test_a_release_without_a_response_is_no_loss(proxy: Proxy, proxied: Client, name: str) -> None:
    with proxied.lock(name) as grant:
        proxy.lose.add(RELEASE)
    assert not proxy.lose and grant.lost == conclave.Loss("released")
    assert not proxied.is_held(name, grant.token)


def test_an_interrupted_release_is_finished(client: Client, name: str) -> None:
    grant = client.lock(name).acquire()
    with (
        mock.patch.object(line_of(client)._connection, "post", side_effect=KeyboardInterrupt),
        pytest.raises(KeyboardInterrupt),
    ):
        grant.release()
    assert grant._inner._releasing and grant._inner._releasing.done()
    assert not client.is_held(name, grant.token)


def test_a_release_reports_a_loss_that_it_discovers(
    client: Client, other: Client, name: str
) -> None:
    grant = client.lock(name).acquire()
    line_of(client)
    with mock.patch.object(client.session()._inner._state, "_apply"):
        other.force_release(name, "stuck")
        with pytest.raises(conclave.LockLost, match="stuck"):
            grant.release()


def test_the_environment_turns_direct_calls_off(
    cluster: Cluster, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CONCLAVE_DIRECT_CALLS", "0")
    with cluster.connect() as client:
        for _ in range(3):
            client.queue(name).put("x")
        assert not client._inner._engine.direct._is_keeping


def test_concurrent_messages_share_requests(proxy: Proxy, proxied: Client, name: str) -> None:
    queue, engine = proxied.queue(name)._inner, proxied._inner._engine
    batches = proxied.session()._inner._state.puts
    with (
        ThreadPoolExecutor(9) as threads,
        mock.patch.object(batches, "_execute", wraps=batches._execute) as execute,
    ):
        proxy.hold.add(PUT)
        threads.submit(queue._put_message, "direct", {"key": "direct"})
        assert proxy.holding.wait(WAIT)
        with stalled(proxied), mock.patch.object(engine, "post", wraps=engine.post) as handed:
            for number in range(8):
                threads.submit(queue._put_message, "x", {"key": str(number)})
            until(lambda: len(handed.call_args_list) == 8)
        proxy.resume.set()
        until(lambda: len(bodies(proxied, name)) == 9)
        assert len(execute.call_args_list) < 8


@pytest.mark.parametrize("fault", ["lose", "truncate", "hold"])
def test_a_put_without_a_response_applies_once(
    proxy: Proxy, proxied: Client, name: str, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    if fault == "hold":
        monkeypatch.setattr("conclave._direct.PATIENCE", 0.1)
    getattr(proxy, fault).add(PUT)
    numbers = [proxied.queue(name).put(body) for body in ("a", "b")]
    until(lambda: not getattr(proxy, fault))
    assert [job.number for job in proxied.queue(name).find()] == numbers


def test_a_rejection_tells_whether_an_earlier_attempt_may_have_applied(
    proxy: Proxy, proxied: Client, name: str
) -> None:
    queue = proxied.queue(name)
    queue.configure(max_jobs=1)
    queue.put("a")
    for is_lost in (False, True):
        line_of(proxied)
        proxy.lose |= {PUT} if is_lost else set()
        with pytest.raises(conclave.QueueFull) as raised:
            queue.put("b")
        assert raised.value.may_have_applied == is_lost


def test_closing_during_an_attempt_fails_it(proxy: Proxy, proxied: Client, name: str) -> None:
    proxy.hold.add(PUT)
    proxy.cut = True
    with ThreadPoolExecutor() as threads:
        put = threads.submit(proxied.queue(name).put, "x")
        assert proxy.holding.wait(WAIT)
        proxied.close()
        proxy.resume.set()
        error = put.exception(WAIT)
    assert isinstance(error, conclave.Error)
    assert (error.reason, error.may_have_applied) == ("CLIENT_CLOSED", True)


def test_closing_an_apps_client_fails_a_queued_call(cluster: Cluster, name: str) -> None:
    with app_client(cluster.endpoints, {}) as client, ThreadPoolExecutor() as threads:
        engine = client._inner._engine
        # The call looks its engine up again, and finds a new one that has yet to start.
        with mock.patch("conclave._engine.NativeThread.start"):
            with stalled(client), mock.patch.object(engine, "post", wraps=engine.post) as handed:
                get = threads.submit(client.keys.get, name)
                until(lambda: handed.call_args_list)
                client._inner._link.close()
            error = get.exception(WAIT)
        client._inner._engine.thread.start()
    assert isinstance(error, conclave.Error) and error.reason == "CLIENT_CLOSED"


def test_a_connection_that_was_closed_while_idle_gets_no_request(
    cluster: Cluster, name: str
) -> None:
    with Balancer(cluster.endpoints) as front, conclave.connect(front.endpoint) as client:
        client.queue(name).configure(max_jobs=1)
        client.queue(name).put("a")
        own = line_of(client)._connection._socket
        for connection in list(front.connections):
            with suppress(OSError):
                if connection.getpeername() == own.getsockname():
                    connection.shutdown(socket.SHUT_RDWR)
        assert own.recv(1, socket.MSG_PEEK) == b""
        with pytest.raises(conclave.QueueFull) as raised:
            client.queue(name).put("b")
        assert not raised.value.may_have_applied


def test_an_idle_connection_is_closed(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    own = line_of(client)._connection._socket
    monkeypatch.setattr("conclave._direct.IDLE_MAX", 0)
    until(lambda: own.fileno() == -1)


@pytest.mark.parametrize("seconds", [0.05, 0.5])
def test_a_deadline_holds(
    proxy: Proxy, proxied: Client, name: str, monkeypatch: pytest.MonkeyPatch, seconds: float
) -> None:
    monkeypatch.setattr("conclave._direct.PATIENCE", 0.1)
    proxy.reject.add(PUT)
    proxy.rejection_delay = 10 * WAIT
    with pytest.raises(conclave.DeadlineExceeded), conclave.deadline(seconds):
        proxied.queue(name).put("x")


def test_a_proxys_502_is_retried(proxy: Proxy, proxied: Client, name: str) -> None:
    proxy.reject.add(PUT)
    proxy.rejection = response(502, "<html>")
    with ThreadPoolExecutor() as threads:
        put = threads.submit(proxied.queue(name).put, "x")
        until(lambda: proxy.rejected > 1)
        proxy.reject.clear()
        put.result(WAIT)
    assert bodies(proxied, name) == [b"x"]


def test_puts_pass_through_nginx(cluster: Cluster, name: str, tmp_path: Path) -> None:
    port = free_port()
    (tmp_path / "nginx.conf").write_text(NGINX_CONFIGURATION % (port, cluster.endpoints[0]))
    with subprocess.Popen([NGINX, "-p", tmp_path, "-c", "nginx.conf", "-e", "stderr"]) as nginx:
        try:
            with conclave.connect(f"127.0.0.1:{port}", timeout=WAIT) as client:
                line_of(client)
                for _ in range(10):
                    client.queue(name).put("x")
                post(cluster.endpoints[0], "/v3/kv/put", key=encode(name), value=encode(LARGE))
                line_of(client)
                assert [it.value for it in client.keys.scan(name)] == [LARGE]
                line_of(client)
                with pytest.raises(conclave.InvalidArgument, match="HTTP 413"):
                    client.queue(name).put(bytes(5000))
                assert len(bodies(client, name)) == 10
        finally:
            nginx.kill()


def test_calls_follow_the_leader_and_leave_a_hung_one(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_at_leader() -> bool:
        status = post(line_of(client)._connection.url.removeprefix("http://"), "/v1/cluster/status")
        return bool(status["header"]["member_id"] == status["header"]["leader_id"])

    monkeypatch.setattr("conclave._direct.PATIENCE", 2)
    with Cluster(3) as cluster:
        first = leader(cluster)
        endpoints = [cluster.endpoints[first - n] for n in (1, 2, 0)]
        with (
            conclave.connect(endpoints, ttl=600) as client,
            conclave.connect(endpoints, ttl=600) as reader,
            conclave.connect(endpoints, ttl=600) as writer,
            conclave.connect(endpoints, ttl=600) as frequent_writer,
        ):
            frequent_writer.keys.put(name, "x")
            assert line_of(frequent_writer).url != f"http://{endpoints[-1]}"
            line_of(reader)
            to_leader = line_of(writer)
            until(is_at_leader)
            halt(cluster.pids[first], signal.SIGSTOP)
            client.queue(name).put("x")
            until(is_at_leader)
            assert bodies(client, name) == [b"x"]
            # A call that awaited the hung member would use up all of its time, and fail.
            monkeypatch.setattr("conclave._transport.ATTEMPT_TIMEOUT", WAIT)
            with mock.patch.object(to_leader, "attempt", side_effect=AssertionError):
                writer.keys.put(name, "y")
            assert version(reader, name) == 2


def test_a_large_call_is_encoded_once(client: Client, name: str) -> None:
    line_of(client)
    with mock.patch("json.dumps", wraps=json.dumps) as dumps:
        client.keys.put(name, LARGE)
    assert sum("compare" in call.args[0] for call in dumps.call_args_list) == 1


def test_a_new_certificate_gets_a_new_connection(name: str, tmp_path: Path) -> None:
    with Cluster(tls=True) as cluster:
        cert, content = tmp_path / "cert", Path(cluster.environment["CONCLAVE_CERT"]).read_text()
        cert.write_text(content)
        with cluster.connect(cert=cert) as client:
            line_of(client)
            with stalled(client):
                client.queue(name).put("x")
            # The client's thread reads the rest of a response, which TLS may have buffered.
            client.keys.put(name, LARGE)
            with mock.patch("conclave._direct.PATIENCE", 0.001):
                assert [it.value for it in client.keys.scan(name)] == [LARGE]
            old = line_of(client)
            cert.write_text(content + "\n")
            until(lambda: old.is_retired)
            line_of(client)


@pytest.mark.parametrize("is_put", [True, False], ids=["job", "key"])
def test_a_new_token_is_used(proxy: Proxy, name: str, tmp_path: Path, is_put: bool) -> None:
    (file := tmp_path / "token").write_text("expiring")
    with conclave.connect(proxy.endpoint, token_file=file) as client:
        line_of(client)
        file.write_text("fresh")
        proxy.rejection = rejection(401, 16, "UNAUTHENTICATED", "the token expired")
        proxy.reject_text.add(b"expiring")
        assert client.queue(name).put("x") if is_put else client.keys.put(name, "x")
        assert b"Authorization: fresh\r\n" in line_of(client)._connection._headers


@pytest.mark.parametrize("kind", [KeyboardInterrupt, TimeoutError])
def test_an_interrupted_put_leaves_its_response_to_nobody(
    proxy: Proxy, proxied: Client, name: str, kind: type[BaseException]
) -> None:
    def interrupt(*_: object) -> None:
        if not proxy.resume.is_set():
            proxy.resume.set()
            raise kind

    def send_signals() -> None:
        proxy.holding.wait(WAIT)
        while not proxy.resume.is_set():
            signal.pthread_kill(caller, signal.SIGUSR1)
            proxy.resume.wait(0.05)

    caller, previous = threading.get_ident(), signal.signal(signal.SIGUSR1, interrupt)
    proxy.hold.add(PUT)
    (sender := threading.Thread(target=send_signals)).start()
    try:
        with pytest.raises(kind):
            proxied.queue(name).put("a")
    finally:
        sender.join()
        signal.signal(signal.SIGUSR1, previous)
    number = proxied.queue(name).put("b")
    assert [job.number for job in proxied.queue(name).find(body_contains="b")] == [number]
    assert not proxied.session()._inner._state.requests.unfinished


def test_an_interrupted_put_does_not_overtake_a_later_one(client: Client, name: str) -> None:
    queue, engine, interrupts = client.queue(name), client._inner._engine, [TimeoutError]

    def interrupted(call: Any, wait: Any = _Call.wait) -> None:
        if interrupts:
            raise interrupts.pop()
        wait(call)

    line_of(client)
    # A large job goes to the client's thread, which is late.
    engine.post(time.sleep, 0.3)
    with mock.patch.object(_Call, "wait", interrupted), pytest.raises(TimeoutError):
        queue.put(bytes(20_000), group="g")
    queue.put("last", group="g")
    client.queue("warm-up").put(bytes(20_000))
    assert bodies(client, name)[-1] == b"last"


WARM = f"""
import conclave, os, sys
vars(conclave._direct).update({TIMES})
client = conclave.connect()
queue, direct = client.queue(sys.argv[1]), client._inner._engine.direct
while not (direct._line and direct._line.has_served):
    client.queue("warm-up").put("x")
"""
FORK = """
own, child = direct._line._connection._socket, os.fork()
numbers = [queue.put(str(os.getpid())) for _ in range(20)]
assert [job.number for job in queue.find(body_contains=str(os.getpid()))] == numbers
assert (own.fileno() == -1) == (child == 0)
if child:
    print(os.waitpid(child, 0)[1])
"""
GEVENT = """
import gevent.monkey
gevent.monkey.patch_all(ssl=False)
print(direct._usable_line(), flush=True)
os._exit(0)
"""


def test_a_forked_child_has_a_connection_of_its_own(cluster: Cluster, name: str) -> None:
    assert run(cluster, WARM + FORK, name) == "0"


def test_greenlets_make_no_direct_calls(cluster: Cluster, name: str) -> None:
    assert run(cluster, WARM + GEVENT, name) == "None"


def test_a_put_works_while_gevent_is_being_imported(client: Client, name: str) -> None:
    with mock.patch.dict(sys.modules, {"gevent.monkey": ModuleType("gevent.monkey")}):
        client.queue(name).put("x")
    assert bodies(client, name) == [b"x"]


def test_a_number_that_is_being_drawn_is_not_acknowledged() -> None:
    requests, first, drawing, third = Requests(), Request(), Request(), Request()
    for request in (first, drawing, third):
        requests.begin(request)
    del requests.unfinished[first]
    assert requests.identify(3)["acknowledged"] == 1
    drawing.number = 0
    assert requests.identify(3) == {"request": 3, "acknowledged": 0, "unfinished": []}
