"""A store that follows docs/reference/edge-cases.md keeps its total across a restore."""

import json
import subprocess
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from harness import WAIT, free_port, server

from conclave import Client, Conflict, SessionLost, connect
from conclave.testing import Cluster

ACCOUNTS = ("ann", "bob", "cat")
TOTAL = 600


class Member:
    """A cluster of one, which can be restored on the same port."""

    def __init__(self, binary: str, directory: Path, running: ExitStack) -> None:
        self._binary, self._directory, self._running = binary, directory, running
        self._port = free_port()
        self.endpoint = f"127.0.0.1:{self._port}"
        self._start("original")

    def save(self) -> None:
        self._snapshot("save", f"--endpoints={self.endpoint}")

    def restore(self) -> None:
        self._running.close()
        self._snapshot("restore", "--data-dir=restored", "--former-holders-stopped")
        self._start("restored")

    def _start(self, data: str) -> None:
        self._running.enter_context(server(self._binary, self._directory / data, self._port))

    def _snapshot(self, action: str, *flags: str) -> None:
        command = [self._binary, "snapshot", action, "saved.db", *flags]
        subprocess.run(command, cwd=self._directory, env={}, check=True, timeout=WAIT)


@pytest.fixture
def member(cluster: Cluster, tmp_path: Path) -> Iterator[Member]:
    with ExitStack() as running:
        yield Member(cluster.binary, tmp_path, running)


@pytest.fixture
def bank(member: Member, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """A client that learns of the end of its session only by asking."""

    async def ignore(*_: object) -> None:
        pass

    monkeypatch.setattr("conclave._session.Session._on_event", ignore)
    monkeypatch.setattr("conclave._pins.MOVE_INTERVAL", 600)
    with connect(member.endpoint, ttl=600) as client:
        client.keys.commit(put={version(it, client.timestamp()): "200" for it in ACCOUNTS})
        yield client


def version(account: str, timestamp: int) -> str:
    return f"data/{account}@{timestamp:020}"


def read(client: Client, account: str, start: int) -> int:
    end = version(account, start)
    return int(client.keys.scan(f"data/{account}@", end=end, reverse=True, limit=1)[0].value)


def transfer(
    client: Client, primary: str, other: str, *, checks: bool = True, fences: bool = True
) -> Iterator[str]:
    """Moves 50 while no other transaction runs, and pauses after each step."""
    gc, keys, alive = client.safe_point("db"), client.keys, f"alive/{uuid.uuid4()}"
    fence = {alive: keys.put(alive, "", ephemeral=True)} if fences else {}
    with gc.pin() as start:
        values = {primary: read(client, primary, start) - 50}
        values[other] = read(client, other, start) + 50
        yield "read"
        locks = {}
        for account, value in values.items():
            record, ttl = json.dumps([start, value]), 600 if account == primary else None
            locks[account] = keys.put(f"lock/{account}", record, if_revision=0, ttl=ttl)
            yield f"locked {account}"
        commit = client.timestamp()
        if checks:
            gc.check(start)
        yield "checked"
        for account, value in values.items():
            lock, put = f"lock/{account}", {version(account, commit): str(value)}
            if account == primary:
                put[f"done/{start}"] = str(commit)
            keys.commit(put=put, delete=[lock], if_revisions={lock: locks[account]} | fence)
            yield f"wrote {account}"
        keys.commit(delete=[f"done/{start}"], if_revisions=fence)


def run_until(steps: Iterator[str], last: str) -> None:
    while next(steps) != last:
        pass


def final_balance(client: Client, account: str) -> int:
    """What a reader finds once the lease of the primary has expired."""
    if lock := client.keys.get(f"lock/{account}"):
        start, value = json.loads(lock.value)
        if client.keys.get(f"done/{start}"):
            return int(value)
    return read(client, account, client.timestamp())


def total_after(client: Client, steps: Iterator[str]) -> int:
    with suppress(SessionLost, Conflict):
        list(steps)
    return sum(final_balance(client, it) for it in ACCOUNTS)


@pytest.mark.parametrize(("checks", "total"), [(False, 650), (True, TOTAL)])
def test_the_check_stops_a_transaction_that_has_read_lost_data(
    member: Member, bank: Client, checks: bool, total: int
) -> None:
    member.save()
    list(transfer(bank, "ann", "bob", checks=checks))
    steps = transfer(bank, "bob", "cat", checks=checks, fences=False)
    run_until(steps, "read")
    member.restore()
    assert total_after(bank, steps) == total


@pytest.mark.parametrize("fences", [False, True])
@pytest.mark.parametrize(
    ("saved", "restored", "unfenced"),
    [
        ("locked ann", "checked", 550),
        ("checked", "wrote ann", 650),
        ("wrote ann", "wrote bob", 550),
    ],
)
def test_the_fence_covers_a_restore_after_the_check(
    member: Member, bank: Client, saved: str, restored: str, unfenced: int, fences: bool
) -> None:
    steps = transfer(bank, "ann", "bob", fences=fences)
    run_until(steps, saved)
    member.save()
    run_until(steps, restored)
    member.restore()
    assert total_after(bank, steps) == (TOTAL if fences else unfenced)


def test_the_check_stops_a_reader_whose_session_is_in_the_snapshot(
    member: Member, bank: Client
) -> None:
    gc = bank.safe_point("db")
    bank.session()
    member.save()
    list(transfer(bank, "ann", "bob"))
    with pytest.raises(SessionLost), gc.pin() as start:
        before = read(bank, "bob", start)
        member.restore()
        assert before + read(bank, "ann", start) + read(bank, "cat", start) == 650
        gc.check(start)
        pytest.fail("the check has passed")
