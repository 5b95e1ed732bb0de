"""Dropped clients, and programs whose tests patch the clock."""

import gc
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from unittest import mock

import freezegun
import pytest
import time_machine
from harness import free_port, post, run, until

import conclave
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
