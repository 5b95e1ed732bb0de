"""Dropped and closed clients, their threads, and programs whose tests patch the clock."""

import gc
import os
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import AbstractContextManager, suppress
from unittest import mock

import freezegun
import pytest
import time_machine
from harness import WAIT, Proxy, free_port, post, run, until

import conclave
from conclave import Client
from conclave.tasks import App
from conclave.testing import Cluster


def test_a_dropped_client_warns_and_closes(cluster: Cluster, name: str) -> None:
    def is_closed() -> bool:
        gc.collect()
        return int(post(cluster.endpoints[0], "/v3/lease/timetolive", ID=session)["TTL"]) < 0

    before, client = set(threading.enumerate()), cluster.connect(ttl=600)
    with client.lock(name):
        client.keys.watch(name + "k")
    session = client.session().id
    with pytest.warns(ResourceWarning, match="unclosed Conclave client"):
        del client
        until(is_closed)
    until(lambda: before.issuperset(threading.enumerate()))


def test_a_dropped_client_that_never_connected_closes() -> None:
    def is_closed() -> bool:
        gc.collect()
        return before.issuperset(threading.enumerate())

    before = set(threading.enumerate())
    # pytest would keep the traceback in a log record.
    with pytest.warns(ResourceWarning), mock.patch("conclave._tasks.log.disabled", True):
        with suppress(conclave.Unavailable):
            conclave.connect(f"127.0.0.1:{free_port()}", timeout=0.1).queue("q").put("x")
        until(is_closed)


DROPPED = """
import conclave, gc, sys, time
name = sys.argv[1]
token = conclave.connect().lock(name).acquire().token
conclave.connect().keys.put(name + "k", "x", ephemeral=True)
conclave.connect().service(name + "s").register("web.example:80")
gc.collect()
time.sleep(1.2)
with conclave.connect() as it:
    print(it.is_held(name, token), len(it.keys.scan(name + "k") + it.keys.scan(name + "s")))
"""


def test_a_dropped_client_keeps_what_it_holds(cluster: Cluster, name: str) -> None:
    assert run(cluster, DROPPED, name) == "True 2"


@pytest.mark.parametrize(
    "patch",
    [
        lambda: freezegun.freeze_time("2001-01-01"),
        lambda: time_machine.travel(0, tick=False),
        lambda: mock.patch.multiple(
            "time", monotonic=lambda: 0.0, time=lambda: 0.0, clock_gettime=lambda _: 1e12
        ),
        lambda: mock.patch("asyncio.sleep"),
    ],
    ids=["freezegun", "time-machine", "clocks", "sleep"],
)
def test_a_patched_clock_stops_no_renewal(
    cluster: Cluster, name: str, patch: Callable[[], AbstractContextManager[object]]
) -> None:
    with cluster.connect(ttl=3) as client, client.lock(name) as grant, patch():
        threading.Event().wait(3.5)
        assert client.is_held(name, grant.token) and not grant.lost
        assert grant.wait_lost(0.01) is None


@pytest.mark.parametrize("host", ["web_1", "é" * 200], ids=["short", "long"])
def test_a_session_is_named_after_its_process(cluster: Cluster, host: str) -> None:
    with mock.patch("socket.gethostname", return_value=host), cluster.connect() as client:
        session = client.session().id
        listed = post(cluster.endpoints[0], "/v1/session/list")["sessions"]
    [name] = [it["name"] for it in listed if int(it["session_id"]) == session]
    start, pid = name.split("/")
    assert host.startswith(start) and start[:5] == host[:5] and int(pid) == os.getpid()


@pytest.mark.parametrize("kind", ["app", "session"])
def test_a_second_close_waits_for_the_first(
    cluster: Cluster, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conclave._engine.CLEANUP_TIMEOUT", WAIT)
    with ThreadPoolExecutor() as threads, Proxy(cluster.endpoints[0]) as proxy:
        app = App(proxy.endpoint, queue="tasks", timeout=WAIT)
        session = app.client.session()
        close = app.close if kind == "app" else session.close
        proxy.reject.add(b"/v1/session/close")
        first = threads.submit(close)
        until(lambda: proxy.rejected)
        second = threads.submit(close)
        assert not wait([first, second], 0.3).done
        proxy.reject.clear()
        second.result(WAIT)
        app.close()


def test_the_clients_thread_outlasts_an_exit(client: Client, name: str) -> None:
    with client.lock(name) as grant:
        client._inner._engine.post(sys.exit)
        assert client.is_held(name, grant.token)


def test_holders_learn_that_renewals_have_stopped(cluster: Cluster, name: str) -> None:
    with cluster.connect(ttl=600) as client:
        grant = client.lock(name).acquire()
        with mock.patch("conclave._session.sleep", side_effect=MemoryError):
            assert grant.wait_lost(WAIT) == conclave.Loss("abandoned", "its renewals have stopped")
