"""A safe point passes no open transaction and no hold."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any
from unittest import mock

import pytest
from harness import WAIT, Proxy, post, rejection, run, until

from conclave import Client, DeadlineExceeded, Error, InvalidArgument, SessionLost, deadline
from conclave._pins import Pin
from conclave.testing import Cluster

PIN = b"/v1/safe_point/pin"


@pytest.fixture
def quick_moves(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("conclave._pins.MOVE_INTERVAL", 0.02)


def move(client: Client, name: str) -> None:
    client._inner._engine.block(client.session()._inner._state.pins[name]._move())


def begin(client: Client, name: str) -> int:
    with client.safe_point(name).pin() as start:
        return start


def expect_unblocked(client: Client, name: str) -> None:
    present = client.timestamp()
    until(lambda: client.safe_point(name).advance(keep=0) > present)


@pytest.mark.usefixtures("quick_moves")
def test_the_pin_follows_the_oldest_open_transaction(client: Client, name: str) -> None:
    gc = client.safe_point(name)
    assert gc.get() == 0
    with gc.pin() as oldest, client.safe_point(name).pin() as newer:
        move(client, name)
        assert gc.advance(keep=0) == gc.get() == oldest < newer
    expect_unblocked(client, name)


def test_only_the_first_transaction_writes(
    client: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def transact() -> None:
        gc = client._inner.safe_point(name)
        for _ in range(3):
            async with gc.pin() as start:
                assert await gc.advance(keep=0) <= start

    async def main() -> None:
        await asyncio.gather(*(transact() for _ in range(8)))

    monkeypatch.setattr("conclave._pins.MOVE_INTERVAL", 600)
    with mock.patch.object(Pin, "_send", autospec=True, side_effect=Pin._send) as send:
        asyncio.run(main())
    assert send.call_count == 1


def test_a_transaction_is_covered_while_it_awaits_its_timestamp(
    proxy: Proxy, proxied: Client, name: str
) -> None:
    begin(proxied, name)
    proxy.hold.add(b"/v1/oracle/get")
    with ThreadPoolExecutor() as threads:
        beginning = threads.submit(begin, proxied, name)
        assert proxy.holding.wait(WAIT)
        move(proxied, name)
        safe = proxied.safe_point(name).advance(keep=0)
        proxy.resume.set()
        assert safe <= beginning.result(WAIT)


@pytest.mark.usefixtures("quick_moves")
@pytest.mark.parametrize("path", [PIN, b"/v1/oracle/get"])
def test_an_interrupted_beginning_blocks_nothing(
    proxy: Proxy, proxied: Client, name: str, path: bytes
) -> None:
    proxied.session()
    proxy.reject.add(path)
    with deadline(0.3), pytest.raises(DeadlineExceeded):
        begin(proxied, name)
    proxy.reject.clear()
    begin(proxied, name)
    expect_unblocked(proxied, name)


@pytest.mark.usefixtures("quick_moves")
def test_a_pin_moves_on_after_failures(proxy: Proxy, proxied: Client, name: str) -> None:
    proxy.hold.add(PIN)
    with ThreadPoolExecutor() as threads:
        beginning = threads.submit(begin, proxied, name)
        assert proxy.holding.wait(WAIT)
        # The pin exists, but the client hears only rejections.
        proxy.reject.add(PIN)
        proxy.rejection, proxy.cut = rejection(403, 7, "PERMISSION_DENIED"), True
        proxy.resume.set()
        assert isinstance(beginning.exception(WAIT), Error)
    until(lambda: proxy.rejected > 1)
    proxy.reject.clear()
    expect_unblocked(proxied, name)


def test_a_lost_session_fails_the_block_and_the_next_pins_anew(
    cluster: Cluster, client: Client, name: str
) -> None:
    def lose_session() -> None:
        session = client.session()
        post(cluster.endpoints[0], "/v3/lease/revoke", ID=session.id)
        assert session.wait_lost(WAIT)

    async def lose_in_task() -> None:
        async with gc._inner.pin():
            lose_session()

    gc = client.safe_point(name)
    with pytest.raises(SessionLost), gc.pin():
        lose_session()
    with pytest.raises(SessionLost):
        asyncio.run(lose_in_task())
    with pytest.raises(KeyError), gc.pin() as start:
        assert gc.advance(keep=0) <= start
        lose_session()
        raise KeyError


def test_a_check_concerns_the_session_of_its_own_block(
    cluster: Cluster, client: Client, name: str
) -> None:
    async def main() -> None:
        gc = client._inner.safe_point(name)
        async with gc.pin() as lost:
            await asyncio.gather(*(gc.check(lost) for _ in range(100)))
            post(cluster.endpoints[0], "/v3/lease/revoke", ID=client.session().id)
            with pytest.raises(SessionLost):
                await gc.check(lost)
            async with gc.pin() as start:
                await gc.check(start)
                with pytest.raises(SessionLost):
                    await gc.check(lost)
                checked.append(start)

    checked: list[int] = []
    with pytest.raises(SessionLost):
        asyncio.run(main())
    assert checked


def test_a_check_needs_an_open_block(client: Client, name: str) -> None:
    with client.safe_point(name).pin() as start:
        client.safe_point(name).check(start)
        with pytest.raises(InvalidArgument):
            client.safe_point("another").check(start)
    with pytest.raises(InvalidArgument):
        client.safe_point(name).check(start)


FORK = """
import conclave, os, sys
gc = conclave.connect(ttl=600).safe_point(sys.argv[1])
try:
    with gc.pin():
        if os.fork():
            os.wait()
except conclave.Error as error:
    with gc.pin():
        print(error.reason)
"""


def test_a_child_needs_its_own_pin_and_an_exit_ends_both(
    cluster: Cluster, client: Client, name: str
) -> None:
    assert run(cluster, FORK, name) == "FORKED"
    expect_unblocked(client, name)


def test_a_hold_outlives_its_client(
    proxy: Proxy, proxied: Client, other: Client, name: str
) -> None:
    with other, other.safe_point(name).pin() as start:
        other.safe_point(name).hold("backup", at=start, ttl=timedelta(hours=1))
    gc = proxied.safe_point(name)
    assert 500_000 < (start - gc.advance(keep=600)) >> 18 <= 600_000
    assert gc.advance(keep=0) == start
    proxy.lose.add(b"/v1/safe_point/release")
    assert gc.release("backup") and not gc.release("backup")
    safe = gc.advance(keep=0)
    with pytest.raises(Error) as raised:
        gc.hold("backup", at=start, ttl=60)
    assert raised.value.reason == "TIMESTAMP_TOO_OLD"
    assert raised.value.metadata["safe_point"] == str(safe)


def test_bad_arguments_change_nothing(client: Client, name: str) -> None:
    gc: Any = client.safe_point(name)
    with pytest.raises(TypeError):
        gc.advance(keep=None)
    with pytest.raises(TypeError):
        gc.hold("backup", at=float(client.timestamp()), ttl=60)
    with pytest.raises(InvalidArgument):
        gc.hold("backup", at=client.timestamp(), ttl=None)
    with pytest.raises(InvalidArgument):
        begin(client, "")
    assert gc.get() == 0 and not gc.release("backup")
