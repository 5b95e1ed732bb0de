"""Runs the worker and the test of docs/guides/webhooks.md, as they are written."""

import asyncio
import importlib
import re
import sys
import threading
from collections import defaultdict
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from harness import WAIT, python, until

from conclave import Client, GroupRate, aio
from conclave.testing import Cluster, adrain

GUIDE = (Path(__file__).parents[3] / "docs/guides/webhooks.md").read_text("utf-8")
FILES = dict(re.findall(r"^```python\n# (\S+)\n(.*?)^```", GUIDE, re.M | re.S))
SHOP = "async def webhook_url(tenant): return 'http://127.0.0.1:{port}/' + tenant"
# The hanging call must outlast the other tenants' events, however slow the machine is.
WORKER = "import asyncio, hooks; hooks.TIMEOUT = 600; asyncio.run(hooks.main())"
HANG = 0


class Receiver(ThreadingHTTPServer):
    """The tenants' servers. Each gives its `answers`, with their `Retry-After`, and then 200."""

    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Receiving)
        self.answers: dict[str, list[tuple[int, str]]] = defaultdict(list)
        self.calls: dict[str, list[str]] = defaultdict(list)
        self.ends_hanging = threading.Event()
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()

    def server_close(self) -> None:
        self.ends_hanging.set()
        self.shutdown()
        super().server_close()


class Receiving(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        tenant, server = self.path[1:], self.server
        self.rfile.read(int(self.headers["Content-Length"]))
        server.calls[tenant].append(self.headers["Webhook-Id"])
        status, retry_after = (server.answers[tenant] or [(200, "")]).pop(0)
        if status == HANG:
            server.ends_hanging.wait(2 * WAIT)
            return
        self.send_response(status)
        self.send_header("Retry-After", retry_after)
        self.send_header("Location", "/elsewhere")
        self.end_headers()


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as receiver:
        yield receiver


@pytest.fixture
def hooks(receiver: Receiver, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """The guide's module. Its files are in the current directory."""
    files = FILES | {"shop.py": SHOP.format(port=receiver.server_port)}
    for file, code in files.items():
        (tmp_path / file).write_text(code)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("hooks")
    for file in files:
        sys.modules.pop(file.removesuffix(".py"), None)


def test_one_tenants_outage_delays_no_other(
    hooks: Any, receiver: Receiver, conclave_fresh_cluster: Cluster, conclave_fresh_client: Client
) -> None:
    queue, events = conclave_fresh_client.queue("hooks"), list("12345")

    async def send() -> None:
        async with aio.connect() as client:
            for tenant in ("busy", "down", "hung", "well"):
                for event in events:
                    await hooks.send(client.queue("hooks"), tenant, event, {})

    tomorrow = format_datetime(datetime.now(UTC) + timedelta(days=1), usegmt=True)
    receiver.answers |= {"busy": [(429, "3600")], "down": [(503, tomorrow)], "hung": [(HANG, "")]}
    asyncio.run(send())
    with python(conclave_fresh_cluster, "-c", WORKER) as worker:
        until(lambda: len(receiver.calls["well"]) == 5 and queue.stats().paused_groups == 2)
        until(lambda: receiver.calls["hung"])
        assert receiver.calls == {"busy": ["1"], "down": ["1"], "hung": ["1"], "well": events}
        busy, down, hung = (queue.group(it) for it in ("busy", "down", "hung"))
        assert busy and busy.left and 3000 < busy.left <= 3600
        assert down and down.left and down.left > 80_000
        assert hung and hung.claimed == 1 and hung.effective_rate == GroupRate(5, 1, 1)

        queue.resume_group("busy")
        queue.resume_group("down")
        receiver.ends_hanging.set()
        until(lambda: not queue.find())
        assert [receiver.calls[it] for it in ("busy", "down", "hung")] == [["1", *events]] * 3
        worker.terminate()
        assert worker.wait(WAIT) == 0


def test_a_drain_retries_what_fails_and_keeps_the_order(
    hooks: Any, receiver: Receiver, cluster: Cluster, name: str
) -> None:
    async def deliver(job: aio.Job) -> None:
        # Only the call that hangs may time out, however slow the machine is.
        hooks.TIMEOUT = WAIT if receiver.calls else 1
        await hooks.deliver(job)

    async def main() -> list[BaseException]:
        async with aio.connect(cluster.endpoints) as client:
            queue = client.queue(name)
            await hooks.configure(queue)
            for event in "112":
                await hooks.send(queue, "acme", event, {})
            return (await adrain(queue, deliver)).errors

    receiver.answers["acme"] = [(HANG, ""), (307, ""), (429, "soon"), (503, "0"), (500, "")]
    errors = asyncio.run(main())
    assert isinstance(errors[0], TimeoutError)
    assert [str(it)[-3:] for it in errors if isinstance(it, RuntimeError)] == ["307", "500"]
    assert receiver.calls == {"acme": list("1111112")}


def test_retry_after_is_seconds_or_a_date_or_else_a_minute(hooks: Any) -> None:
    assert hooks.retry_after("120") == timedelta(minutes=2)
    for garbage in (
        "",
        "soon",
        "-5",
        "1.5",
        "nan",
        "²",
        "9" * 400,
        "Sun, 99 Nov 2094 08:49:37 GMT",
    ):
        assert hooks.retry_after(garbage) == timedelta(minutes=1)
    for date in ("Sun, 06 Nov 1994 08:49:37 GMT", "Sun Nov  6 08:49:37 1994"):
        meant = datetime.now(UTC) + hooks.retry_after(date)
        assert abs(meant - datetime(1994, 11, 6, 8, 49, 37, tzinfo=UTC)) < timedelta(minutes=1)


@pytest.mark.usefixtures("hooks")
def test_the_guides_own_test(conclave_fresh_cluster: Cluster) -> None:
    module = importlib.import_module("test_hooks")
    module.test_events_keep_their_order_through_a_429(conclave_fresh_cluster)
