import asyncio
import os
import shutil
import signal
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest
from harness import WAIT, Proxy, cli, contenders, halt, leader, post, rejection, until

import conclave
from conclave import Client, Loss, aio
from conclave.testing import Cluster


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "hung"])
def test_locks_waits_and_streams_survive_the_leader(fault: signal.Signals) -> None:
    with Cluster(3) as cluster, ThreadPoolExecutor() as threads:
        first = leader(cluster)
        endpoints = cluster.endpoints[first:] + cluster.endpoints[:first]
        with conclave.connect(endpoints) as client, conclave.connect(endpoints) as observer:
            grant, events = client.lock("a").acquire(), observer.keys.watch("k")
            waiting = threads.submit(client.lock("a").acquire)
            until(lambda: contenders(cluster, "a") == 2)
            client.keys.put("k", "before")
            assert events.next(WAIT).value == b"before"
            os.kill(cluster.pids[first], fault)
            assert [client.counter("c").add() for _ in range(3)] == [1, 2, 3]
            client.keys.put("k", "after", guard=grant)
            assert events.next(WAIT).value == b"after"
            grant.release()
            second = waiting.result(WAIT)
            client.force_release("a", "test")
            assert second.wait_lost(WAIT) == Loss("forced", "test")


def test_a_late_renewal_is_sent_again(cluster: Cluster, name: str) -> None:
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        conclave.connect([proxy.endpoint, cluster.endpoints[0]], ttl=5) as client,
    ):
        proxy.hold.add(b"/v1/session/renew")
        grant = client.lock(name).acquire()
        assert grant.wait_lost(5.5) is None
        assert proxy.holding.is_set()


def test_requests_apply_once_when_responses_are_lost(cluster: Cluster, name: str) -> None:
    with Proxy(cluster.endpoints[0]) as proxy, conclave.connect(proxy.endpoint) as client:
        paths = "session/open counter/add lock/acquire_set lock/release queue/put queue/take"
        proxy.lose |= {b"/v1/" + it.encode() for it in [*paths.split(), "queue/finish"]}
        with client.lock(name):
            assert client.counter(name).add() == 1
            client.queue(name).put("x")
            (job,) = client.queue(name).take(10)
            job.complete()
        assert not proxy.lose and contenders(cluster, name) == 0
        proxy.lose.add(b"/v3/kv/txn")
        with pytest.raises(conclave.Unavailable) as raised:
            client.keys.put(name, "x")
        assert raised.value.may_have_applied
        assert [it.version for it in client.keys.scan(name)] == [1]


def test_a_loss_can_arrive_before_its_grant(other: Client, cluster: Cluster, name: str) -> None:
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        ThreadPoolExecutor() as threads,
        conclave.connect(proxy.endpoint) as client,
    ):
        marker = client.lock(name + "m").acquire()
        proxy.hold.add(b"/v1/lock/acquire_set")
        waiting = threads.submit(client.lock(name).acquire)
        assert proxy.holding.wait(WAIT)
        other.force_release(name, "early")
        # Events arrive in order.
        other.force_release(name + "m", "marker")
        assert marker.wait_lost(WAIT)
        proxy.resume.set()
        assert waiting.result(WAIT).lost == Loss("forced", "early")


def test_a_revoked_session_is_replaced(client: Client, cluster: Cluster, name: str) -> None:
    grant, session = client.lock(name).acquire(), client.session()
    post(cluster.endpoints[0], "/v3/lease/revoke", ID=session.id)
    assert grant.wait_lost(WAIT) == Loss("revoked")
    assert client.lock(name).acquire().token > grant.token


def test_a_session_expires_without_a_cluster() -> None:
    with Cluster() as cluster, cluster.connect(ttl=4) as client:
        grant = client.lock("a").acquire()
        halt(cluster.pids[0], signal.SIGSTOP)
        with pytest.raises(conclave.SessionLost) as raised:
            client.counter("c").add()
        assert raised.value.may_have_applied and grant.lost == Loss("session_expired")


def test_an_unreachable_cluster_is_named() -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        endpoint = f"127.0.0.1:{unused.getsockname()[1]}"
        with (
            conclave.connect(endpoint, timeout=0.2) as client,
            pytest.raises(conclave.Unavailable, match=endpoint),
        ):
            client.lock("a").acquire()


def test_tls_verifies_both_sides() -> None:
    with Cluster(tls=True) as cluster:
        with cluster.connect() as client, client.lock("a") as grant:
            assert client.is_held("a", grant.token)
        with (
            cluster.connect(cacert="", timeout=2) as client,
            pytest.raises(conclave.Unavailable, match="CERTIFICATE_VERIFY_FAILED"),
        ):
            client.timestamp()
        with cluster.connect(cert="", timeout=0.5) as client, pytest.raises(conclave.Unavailable):
            client.timestamp()


def enable_users(cluster: Cluster) -> None:
    for user in ("root", "ann"):
        post(cluster.endpoints[0], "/v3/auth/user/add", name=user, password="secret")
    for command in (
        "user grant root root",
        "role add work",
        "role grant work readwrite --lock a",
        "role grant work readwrite --prefix k",
        "user grant ann work",
        "auth enable",
    ):
        cli(cluster, *command.split())


def test_a_client_logs_in_when_needed_and_again() -> None:
    with Cluster() as cluster, cluster.connect(user="ann", password="secret") as client:
        client.timestamp()
        enable_users(cluster)
        events, grant = client.keys.watch("k"), client.lock("a").acquire()
        cli(cluster, "auth", "disable", "--user=root:secret")
        cli(cluster, "auth", "enable")
        client.keys.put("k", "x", guard=grant)
        assert events.next(WAIT).value == b"x"
        with cluster.connect(user="ann:wrong") as wrong, pytest.raises(conclave.Unauthenticated):
            wrong.timestamp()


def test_reports_outlast_rejected_logins() -> None:
    def set_password(password: str) -> None:
        command = [cluster.binary, "user", "passwd", "ann", "--user=root:secret"]
        subprocess.check_output(
            command, env=cluster.environment, input=f"{password}\n", text=True, timeout=WAIT
        )

    with Cluster() as cluster:
        enable_users(cluster)
        cli(cluster, "user", "grant", "ann", "root", "--user=root:secret")
        with (
            cluster.connect(user="root:secret") as root,
            # No expiry can hide a leaked claim.
            cluster.connect(user="ann:secret", ttl=600) as client,
        ):
            for _ in range(3):
                client.queue("mail").put("x")
            done, failed, snoozed = client.queue("mail").take(3)
            set_password("other")
            for report in (done.complete, partial(failed.fail, "no mailbox"), snoozed.snooze):
                with pytest.raises(conclave.DeadlineExceeded), conclave.deadline(0.3):
                    report()
            with pytest.raises(conclave.Unauthenticated):
                client.lock("a").acquire()
            set_password("secret")
            until(lambda: root.queue("mail").stats().claimed == 0)
            assert not client.session().lost


def test_tls_files_are_reloaded(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    def install(cluster: Cluster) -> None:
        for name, file in files.items():
            shutil.copy(cluster.environment[f"CONCLAVE_{name.upper()}"], file)

    files = {name: str(tmp_path / name) for name in ("cacert", "cert", "key")}
    with Cluster(tls=True) as cluster, Cluster(tls=True) as stranger:
        install(stranger)
        with (
            cluster.connect(cacert=files["cacert"], cert=files["cert"], key=files["key"]) as client,
            pytest.raises(conclave.Unavailable, match="CERTIFICATE"),
            conclave.deadline(2),
        ):
            client.timestamp()
        with cluster.connect(
            cacert=files["cacert"], cert=files["cert"], key=files["key"]
        ) as client:
            install(cluster)
            client.timestamp()
            Path(files["key"]).write_text("broken")
            until(lambda: client.timestamp() and "cannot reload" in caplog.text)


def test_a_token_file_is_reloaded(tmp_path: Path) -> None:
    def issue() -> None:
        login = post(cluster.endpoints[0], "/v3/auth/authenticate", name="ann", password="secret")
        file.write_text(login["token"] + "\n")

    file = tmp_path / "token"
    with Cluster() as cluster:
        enable_users(cluster)
        issue()
        with cluster.connect(token_file=str(file)) as client:
            client.keys.put("k", "x")
            cli(cluster, "auth", "disable", "--user=root:secret")
            cli(cluster, "auth", "enable")
            with pytest.raises(conclave.Unauthenticated):
                client.keys.put("k", "y")
            issue()
            client.keys.put("k", "z")


def test_a_grant_deleted_while_disconnected_is_lost(
    other: Client, cluster: Cluster, name: str
) -> None:
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        ThreadPoolExecutor() as threads,
        conclave.connect(proxy.endpoint) as client,
    ):
        marker, probe = (client.lock(name + it).acquire() for it in "mp")
        # The session's stream opens in the background, and must be open before it can be cut.
        other.force_release(name + "p", "probe")
        assert probe.wait_lost(WAIT)
        proxy.reject.add(b"/v1/session/watch")
        proxy.lose.add(b"/v1/session/watch")
        other.force_release(name + "m", "marker")
        until(lambda: not proxy.lose)
        proxy.hold.add(b"/v1/lock/acquire_set")
        waiting = threads.submit(client.lock(name).acquire)
        assert proxy.holding.wait(WAIT)
        assert other.keys.delete(name + "/", prefix=True) == 1
        proxy.reject.clear()
        assert marker.wait_lost(WAIT)
        # The retry gets a response from a later revision than the new stream's list of grants.
        other.keys.put("k" + name, "x")
        proxy.cut = True
        proxy.resume.set()
        assert waiting.result(WAIT).lost == Loss("key_deleted")


def test_silent_connections_are_probed(client: Client) -> None:
    client.timestamp()
    sockets = [it for it in client._inner._engine.transport.sockets if it.fileno() >= 0]
    assert sockets
    assert all(it.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) for it in sockets)


def test_a_rejected_retry_leaves_no_lock(cluster: Cluster, name: str) -> None:
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        ThreadPoolExecutor() as threads,
        conclave.connect(proxy.endpoint) as client,
    ):
        proxy.hold.add(b"/v1/lock/acquire_set")
        waiting = threads.submit(client.lock(name).acquire)
        assert proxy.holding.wait(WAIT)
        proxy.reject.add(b"/v1/lock/acquire_set")
        proxy.rejection = b"HTTP/1.1 400 Bad\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
        proxy.cut = True
        proxy.resume.set()
        assert "HTTP 400" in str(waiting.exception(WAIT))
        until(lambda: contenders(cluster, name) == 0)


def test_a_rate_limiting_proxy_does_not_cost_the_session(cluster: Cluster, name: str) -> None:
    with (
        Proxy(cluster.endpoints[0]) as proxy,
        conclave.connect([proxy.endpoint, cluster.endpoints[0]]) as client,
    ):
        proxy.reject.add(b"/v1/lock/release")
        proxy.rejection = b"HTTP/1.1 429 Busy\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
        client.lock(name).acquire().release()
        assert contenders(cluster, name) == 0


def test_a_denied_release_cancel_or_report_keeps_the_session(
    cluster: Cluster, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def cancel_a_wait(client: aio.Client) -> None:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(client.lock(name).acquire(), 0.2)
        await client._engine.hand_over(client._engine.settle())

    with Proxy(cluster.endpoints[0]) as proxy, conclave.connect(proxy.endpoint) as client:
        session, queue, stop = client.session(), client.queue(name), threading.Event()
        proxy.reject |= {b"/v1/lock/release", b"/v1/lock/cancel", b"/v1/queue/finish"}
        proxy.rejection = rejection(403, 7, "PERMISSION_DENIED")
        with pytest.raises(conclave.LockLost):
            client.lock(name).acquire().release()
        asyncio.run(cancel_a_wait(client._inner))
        queue.put("x")
        queue.work(lambda _: stop.set(), stop=stop)
        assert "was discarded" in caplog.text and not session.lost


def test_a_release_that_cannot_be_sent_ends_the_session(cluster: Cluster, name: str) -> None:
    with Proxy(cluster.endpoints[0]) as proxy, conclave.connect(proxy.endpoint) as client:
        grant, session = client.lock(name).acquire(), client.session()
        proxy.reject.add(b"/v1/lock/release")
        proxy.rejection = rejection(401, 16, "LOGIN_OVER")
        with pytest.raises(conclave.Unauthenticated):
            grant.release()
        assert session.lost and session.lost.reason == "abandoned"
