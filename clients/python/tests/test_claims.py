"""How a worker learns that a claim has ended."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from harness import WAIT, Proxy, post, rejection, until

import conclave
from conclave import ClaimLost, Client, Job, NewJob
from conclave._claims import EARLY_MAX, Claims
from conclave._wire import Json
from conclave.testing import Cluster


@pytest.fixture
def taker(proxy: Proxy) -> Iterator[Client]:
    with conclave.connect(proxy.endpoint, ttl=9) as client:
        yield client


def silence_events(proxy: Proxy) -> None:
    proxy.reject.add(b"/v1/session/watch")
    proxy.rejection_delay = WAIT


def is_tracked(job: Job) -> bool:
    return job._inner._id in job._inner._session.claims._live


@pytest.mark.parametrize("is_silent", [False, True], ids=["stream", "renewals"])
def test_a_cancel_and_a_timeout_are_announced(
    proxy: Proxy, taker: Client, name: str, is_silent: bool
) -> None:
    if is_silent:
        silence_events(proxy)
    taker.put_jobs([NewJob(name, "x"), NewJob(name, "x"), NewJob(name, "x", attempt_timeout=0.1)])
    kept, cancelled, late = taker.queue(name).take(3)
    taker.queue(name).cancel(cancelled.number)
    assert cancelled.wait_cancelled(WAIT) and late.wait_cancelled(WAIT) and not kept.cancelled
    kept.complete()
    assert not any(map(is_tracked, (kept, cancelled, late)))


def test_an_end_may_overtake_its_take(
    proxy: Proxy, taker: Client, client: Client, name: str
) -> None:
    number = client.queue(name).put("x")
    proxy.hold.add(b"/v1/queue/take")
    with ThreadPoolExecutor() as threads:
        taking = threads.submit(taker.queue(name).take)
        assert proxy.holding.wait(WAIT)
        client.queue(name).cancel(number)
        proxy.resume.set()
        assert taking.result(WAIT)[0].wait_cancelled(WAIT)


def test_a_list_that_overtakes_a_report_cancels_nothing(
    proxy: Proxy, taker: Client, client: Client, name: str
) -> None:
    silence_events(proxy)
    client.put_jobs([NewJob(name, "x")] * 2)
    done, cancelled = taker.queue(name).take(2)
    proxy.hold.add(b"/v1/queue/finish")
    with ThreadPoolExecutor() as threads:
        completing = threads.submit(done.complete)
        assert proxy.holding.wait(WAIT)
        client.queue(name).cancel(cancelled.number)
        assert cancelled.wait_cancelled(WAIT)
        proxy.resume.set()
        completing.result(WAIT)
    assert not done.cancelled and not is_tracked(done)


def test_an_end_during_a_report_that_fails_cancels_the_job(
    proxy: Proxy, taker: Client, client: Client, name: str
) -> None:
    client.queue(name).put("x")
    (job,) = taker.queue(name).take()
    proxy.reject.add(b"/v1/queue/finish")
    with ThreadPoolExecutor() as threads:
        completing = threads.submit(job.complete)
        until(lambda: proxy.rejected)
        client.queue(name).cancel(job.number)
        until(lambda: not is_tracked(job))
        proxy.rejection = rejection(400, 3, "INVALID_ARGUMENT")
        assert isinstance(completing.exception(WAIT), conclave.InvalidArgument)
    assert job.cancelled


def test_a_stale_report_ends_a_claim_that_nothing_has_announced(
    cluster: Cluster, proxy: Proxy, name: str
) -> None:
    silence_events(proxy)
    with conclave.connect(proxy.endpoint, ttl=600) as taker:
        taker.queue(name).put("x")
        (job,) = taker.queue(name).take()
        post(cluster.endpoints[0], "/v1/queue/cancel", numbers=[job.number])
        with pytest.raises(ClaimLost):
            job.complete()
        assert job.cancelled and not is_tracked(job)


def claim(token: int) -> Json:
    return {"number": "1", "token": str(token)}


def track(claims: Claims, *tokens: int) -> list[int]:
    """The tokens of those that have ended."""
    ended: list[int] = []
    for token in tokens:
        claims.add(("1", str(token)), partial(ended.append, token))
    return ended


def test_a_list_ends_only_the_claims_that_it_covers() -> None:
    ended = track(claims := Claims(), 8, 9, 10)
    claims.apply({"attached": {"claims": [claim(8)], "claims_up_to": "9"}})
    assert ended == [9]


def test_a_late_take_is_checked_against_the_newest_list() -> None:
    claims = Claims()
    claims.apply({"attached": {"claims": [claim(8)], "claims_up_to": "9"}})
    claims.apply({"attached": {"claims": [], "claims_up_to": "7"}})
    assert track(claims, 8, 9, 10) == [9]


def test_only_the_newest_early_ends_are_kept() -> None:
    claims = Claims()
    for token in range(1, EARLY_MAX + 2):
        claims.apply({"claim_ended": {"claim": claim(token)}})
    assert track(claims, 1, 2, EARLY_MAX) == [2, EARLY_MAX]
