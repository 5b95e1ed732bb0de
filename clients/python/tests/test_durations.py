"""Numbers that were meant as milliseconds."""

import math
from collections.abc import Callable
from datetime import timedelta

import pytest

from conclave import Client, InvalidArgument, NewJob, deadline
from conclave.tasks import Snooze
from conclave.testing import Cluster


@pytest.fixture(autouse=True)
def unwarned(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("conclave._durations._warned", {})


def test_a_long_ttl_needs_a_timedelta(cluster: Cluster, client: Client, name: str) -> None:
    calls: list[Callable[[float], object]] = [
        lambda it: cluster.connect(ttl=it),
        lambda it: client.lock(name, lock_delay=it),
        lambda it: client.lock(name, at_least=it),
        lambda it: client.keys.put(name, "", ttl=it),
        lambda it: client.service(name).register("10.0.0.7:80", ttl=it),
        lambda it: client.safe_point(name).hold("backup", at=1, ttl=it),
    ]
    for call in calls:
        with pytest.raises(InvalidArgument, match=r"\(8.3 hours\).*write 30, or timedelta"):
            call(30_000)
    client.lock(name, at_least=3600)
    with cluster.connect(ttl=timedelta(seconds=30_000)) as patient:
        assert patient.session().remaining > 20_000


@pytest.mark.parametrize("delay", [1000, 5000.0, 60_000, 900_000, 3_600_000, 86_400_000])
def test_milliseconds_are_suspected(delay: float, caplog: pytest.LogCaptureFixture) -> None:
    NewJob("q", "", delay=delay)
    assert f"delay={delay} is read as seconds" in caplog.text


def test_honest_values_are_not(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    for delay in (0, 999, 3600, 5 * 3600, 41_234.5, 86_400, 30 * 86_400, 365 * 86_400):
        NewJob("q", "", delay=delay)
    cluster.connect(ttl=timedelta(seconds=30_000), timeout=math.inf).close()
    assert not caplog.messages


@pytest.mark.parametrize("time", [5000, timedelta(seconds=5000)])
def test_each_option_has_its_own_warning(
    client: Client, name: str, time: float | timedelta, caplog: pytest.LogCaptureFixture
) -> None:
    queue = client.queue(name)
    with deadline(time), client.lock(name, wait=time):
        queue.configure(backoff=time)
        queue.put("", attempt_timeout=time)
        queue.take(wait=time, timeout=time)[0].snooze(time)
        Snooze(time)
    options = ["deadline: seconds", "lock: wait", "configure: backoff", "job: attempt_timeout"]
    options += ["take: timeout", "take: wait", "snooze: delay", "Snooze: delay"]
    assert [it.partition("=")[0] for it in caplog.messages] == (options if time == 5000 else [])


def test_a_servers_rejection_gives_the_unit(client: Client, name: str) -> None:
    with pytest.raises(InvalidArgument, match="takes seconds"):
        client.lock(name, lock_delay=500).acquire()


def test_text_is_rejected_with_the_unit() -> None:
    with pytest.raises(TypeError, match="delay takes seconds or a timedelta, not '5s'"):
        NewJob("q", "", delay="5s")  # type: ignore[arg-type]
