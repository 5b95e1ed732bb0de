"""Concurrent callers share requests, and nobody gets a timestamp that is too low."""

import asyncio
import re
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import WAIT, Proxy, rejection, response, until
from test_queues import together

from conclave import Client, Error
from conclave.testing import Cluster

GET = b"/v1/oracle/get"


def requests(cluster: Cluster) -> int:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{cluster.endpoints[0]}/metrics", timeout=WAIT) as page:
        counts = re.findall(rb"(?im)^conclave_requests_total.*oracle.* (\d+)$", page.read())
    return sum(map(int, counts))


@pytest.fixture
def always_sharing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("conclave._timestamps.CALLERS_IN_FLIGHT", 0)


@pytest.mark.parametrize("callers", ["threads", "tasks"])
def test_concurrent_calls_share_requests(cluster: Cluster, client: Client, callers: str) -> None:
    async def in_task() -> list[int]:
        return [await client._inner.timestamp() for _ in range(20)]

    async def in_tasks() -> list[list[int]]:
        return await asyncio.gather(*(in_task() for _ in range(256)))

    def in_thread(_: int) -> list[int]:
        ready.wait(WAIT)
        return [client.timestamp() for _ in range(20)]

    before, ready = requests(cluster), threading.Barrier(256)
    if callers == "tasks":
        received = asyncio.run(in_tasks())
    else:
        with ThreadPoolExecutor(256) as threads:
            received = list(threads.map(in_thread, range(256)))
    assert all(it == sorted(it) for it in received)
    assert len(set[int]().union(*received)) == 5120
    # One thread at a time sends its calls alone, and more of them the faster the server responds.
    assert 0 < requests(cluster) - before <= (512 if callers == "tasks" else 2560)


@pytest.mark.usefixtures("always_sharing")
def test_a_call_neither_joins_nor_awaits_a_request_in_flight(
    proxy: Proxy, proxied: Client, other: Client
) -> None:
    proxy.hold.add(GET)
    with ThreadPoolExecutor() as threads:
        overtaken = threads.submit(proxied.timestamp)
        assert proxy.holding.wait(WAIT)
        between, last = other.timestamp(), proxied.timestamp()
        proxy.resume.set()
        assert overtaken.result(WAIT) < between < last


def test_a_request_for_many_counts_as_one_caller(
    proxy: Proxy, proxied: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conclave._timestamps.GATHER_MAX", 2 * WAIT)
    proxy.hold.add(GET)
    with ThreadPoolExecutor() as threads:
        many = threads.submit(proxied.timestamps, 100)
        assert proxy.holding.wait(WAIT)
        one = proxied.timestamp()
        assert not many.done()
        proxy.resume.set()
        assert many.result(WAIT)[-1] < one


@pytest.mark.usefixtures("always_sharing")
def test_a_caller_that_leaves_spares_the_others(client: Client) -> None:
    async def leave() -> int:
        async with asyncio.timeout(0):
            return await client._inner.timestamp()

    left, stayed = together(client, [leave(), client._inner.timestamp()])
    assert isinstance(left, TimeoutError) and stayed < client.timestamp()


@pytest.mark.usefixtures("always_sharing")
def test_overload_is_retried_until_the_client_is_closed(proxy: Proxy, proxied: Client) -> None:
    proxy.reject.add(GET)
    proxy.rejection = rejection(429, 8, "OVERLOADED")
    with ThreadPoolExecutor() as threads:
        calls = [threads.submit(proxied.timestamp) for _ in range(2)]
        until(lambda: proxy.rejected > 2)
        proxied.close()
        assert [str(it.exception(WAIT)) for it in calls] == ["the client is closed"] * 2


def test_a_timestamp_that_went_back_is_an_error(proxy: Proxy, proxied: Client) -> None:
    highest, inner = proxied.timestamps(3)[-1], proxied._inner
    proxy.reject.add(GET)
    proxy.rejection = response(200, {"first": str(highest)})
    for error in together(proxied, [inner.timestamps(2), *(inner.timestamp() for _ in range(9))]):
        assert isinstance(error, Error) and error.reason == "TIMESTAMP_WENT_BACK"
        assert f"conclave tso raise {highest}" in str(error)
    proxy.reject.clear()
    assert proxied.timestamp() > highest
