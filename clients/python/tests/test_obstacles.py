"""Ordinary keys that block a lock or an election."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import WAIT, Proxy, rejection, until

from conclave import Client, WaitTimeout, aio
from conclave.testing import Cluster

CHECK = b'"token": 0'


@pytest.fixture(autouse=True)
def asking_early(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("conclave._obstacles.ASK_AFTER", 0.02)


@pytest.mark.parametrize("wait", [0, 0.05])
def test_the_error_names_the_key(client: Client, name: str, wait: float) -> None:
    client.keys.put(f"{name}/color", "blue")
    with pytest.raises(WaitTimeout, match=f"{name}/color") as raised:
        client.lock(name, wait=wait).acquire()
    assert f"{name}/color" in raised.value.metadata["obstacle"]


@pytest.mark.parametrize("kind", ["set", "election"])
def test_many_waits_log_one_line(
    cluster: Cluster, name: str, caplog: pytest.LogCaptureFixture, kind: str
) -> None:
    async def main() -> None:
        async with aio.connect(cluster.endpoints) as client:
            await client.keys.put(f"{name}/color", "blue")
            locks = client.lock(f"free-{name}", name)
            contention = locks if kind == "set" else client.election(name).campaign()
            waits = [asyncio.create_task(contention.acquire()) for _ in range(20)]
            await asyncio.to_thread(until, lambda: f"{name}/color" in caplog.text)
            await asyncio.sleep(0.1)
        await asyncio.gather(*waits, return_exceptions=True)

    asyncio.run(main())
    assert sum(f"{name}/color" in it for it in caplog.messages) == 1


def test_a_failed_check_is_ignored_and_repeated(
    proxy: Proxy,
    proxied: Client,
    name: str,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("conclave._obstacles.ASK_EVERY", 0.02)
    proxy.rejection, proxy.reject_text = rejection(403, 7, "PERMISSION_DENIED"), {CHECK}
    proxied.keys.put(f"{name}/color", "blue")
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(proxied.lock(name, wait=WAIT).acquire)
        until(lambda: proxy.rejected)
        proxy.reject_text = set()
        until(lambda: f"{name}/color" in caplog.text)
        proxied.keys.delete(f"{name}/color")
        waiting.result(WAIT).release()
    obstacles = proxied._inner._engine.obstacles
    until(lambda: not (obstacles._recent or obstacles._timers))
