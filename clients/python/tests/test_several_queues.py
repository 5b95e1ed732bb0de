"""One worker for several queues."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from harness import WAIT, Proxy, post, rejection, response, until

import conclave
from conclave import Client, InvalidArgument, Job, NewJob, aio
from conclave._transport import Body, Transport
from conclave._wire import Json
from conclave.tasks import App
from conclave.testing import Cluster


def refuse_lists(proxy: Proxy, prefix: str) -> None:
    """Refuses the takes that name several queues, as if one of them were forbidden."""
    proxy.reject_text = {f'", "{prefix}'.encode()}
    proxy.rejection = rejection(403, 7, "PERMISSION_DENIED")


@contextmanager
def working(
    client: Client, queues: list[str], handler: Callable[[Job], object], **options: Any
) -> Iterator[None]:
    stop = threading.Event()
    with ThreadPoolExecutor() as threads:
        worker = threads.submit(client.work, queues, handler, stop=stop, **options)
        try:
            yield
        finally:
            stop.set()
            worker.result(WAIT)


def waiting(endpoint: str, queue: str) -> int:
    found = post(endpoint, "/v1/queue/list", queue=queue, with_idle=True)["queues"]
    return sum(int(it["waiting"]) for it in found)


@pytest.fixture
def takes(monkeypatch: pytest.MonkeyPatch) -> list[Json]:
    """The requests for jobs."""
    call, sent = Transport.call, []

    async def record(self: Transport, path: str, body: Body, **options: Any) -> Json:
        if path == "/v1/queue/take":
            sent.append(body() if callable(body) else body)
        return await call(self, path, body, **options)

    monkeypatch.setattr(Transport, "call", record)
    return sent


@pytest.mark.parametrize("is_refused", [False, True])
def test_busy_queues_get_equal_turns_among_empty_ones(
    proxy: Proxy, proxied: Client, name: str, is_refused: bool
) -> None:
    if is_refused:
        refuse_lists(proxy, name)
    queues, order = [f"{name}-{it}" for it in range(12)], list[str]()
    busy = [queues[3], queues[4], queues[10]]
    proxied.put_jobs(NewJob(queue, "") for queue in busy * 5)
    with working(proxied, [*queues, queues[3]], lambda job: order.append(job.queue)):
        until(lambda: len(order) == 15)
    assert order == busy * 5 and proxy.rejected == is_refused


def test_in_order_a_later_queue_gets_only_what_is_left(cluster: Cluster, name: str) -> None:
    urgent, bulk, ran = f"{name}-urgent", f"{name}-bulk", list[bytes]()

    async def main() -> None:
        async def handle(job: aio.Job) -> None:
            ran.append(job.body)
            if job.body == b"c":
                await client.queue(urgent).put("d")
            elif job.body == b"e":
                stop.set()

        stop = asyncio.Event()
        async with aio.connect(cluster.endpoints) as client:
            await client.put_jobs(NewJob(bulk, it) for it in "ce")
            await client.put_jobs(NewJob(urgent, it) for it in "ab")
            await client.work([urgent, bulk], handle, in_order=True, stop=stop)

    asyncio.run(asyncio.wait_for(main(), WAIT))
    assert b"".join(ran) == b"abcde"


def test_a_job_costs_as_many_log_entries_with_20_queues_as_with_one(
    conclave_fresh_cluster: Cluster,
) -> None:
    [endpoint] = conclave_fresh_cluster.endpoints

    def entries() -> int:
        return int(post(endpoint, "/v3/maintenance/status")["raftIndex"])

    def cost(queues: list[str]) -> int:
        ran: list[Job] = []
        with working(client, queues, ran.append):
            until(lambda: waiting(endpoint, queues[-1]))
            before = entries()
            for count in range(1, 11):
                client.queue(queues[-1]).put("")
                until(lambda: len(ran) == count and waiting(endpoint, queues[-1]))  # noqa: B023
            return (entries() - before) // 10

    with conclave_fresh_cluster.connect(ttl=600) as client:
        assert cost([f"q{it}" for it in range(20)]) == cost(["alone"])


def test_a_worker_asks_for_all_queues_at_once_again_after_a_refusal(
    proxy: Proxy, proxied: Client, name: str, monkeypatch: pytest.MonkeyPatch, takes: list[Json]
) -> None:
    def has_changed_over() -> bool:
        takes.clear()
        numbers = proxied.put_jobs(NewJob(queue, "") for queue in queues)
        until(lambda: ran >= set(numbers))
        return bool(takes) and all(len(it["queues"]) == 3 for it in takes)

    monkeypatch.setattr("conclave._takes.RETRY_LISTS_AFTER", 0.2)
    queues, ran = [f"{name}-{it}" for it in "abc"], set[int]()
    refuse_lists(proxy, name)
    with working(proxied, queues, lambda job: ran.add(job.number)):
        assert not has_changed_over()
        proxy.reject_text = set()
        until(has_changed_over)


@pytest.mark.parametrize(
    "error",
    [rejection(401, 16, "LOGIN_OVER"), response(404, {"message": "no route"})],
    ids=["late token", "proxy without a route"],
)
def test_a_passing_rejection_does_not_make_a_worker_ask_each_queue(
    proxy: Proxy, name: str, tmp_path: Path, takes: list[Json], error: bytes
) -> None:
    (token := tmp_path / "token").write_text("any")
    proxy.reject, proxy.rejection, ran = {b"/v1/queue/take"}, error, list[Job]()
    with (
        conclave.connect(proxy.endpoint, token_file=token) as client,
        working(client, [name, f"{name}-other"], ran.append),
    ):
        until(lambda: proxy.rejected)
        proxy.reject = set()
        client.queue(name).put("")
        until(lambda: ran)
    assert all(len(it["queues"]) == 2 for it in takes)


def test_bad_lists_of_queues_are_rejected(client: Client, name: str) -> None:
    for queues in ([], [name, ""], [f"{name}-{it}" for it in range(101)]):
        with pytest.raises(InvalidArgument):
            client.work(queues, print)
    with pytest.raises(TypeError, match="name of a queue"):
        client.work([client.queue(name)], print)  # type: ignore[list-item]
    with pytest.raises(InvalidArgument, match="in_order needs the queues"):
        App(queue="tasks").work(in_order=True)
