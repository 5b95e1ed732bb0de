"""Orders of responses, events and snapshots that a real server produces only by chance."""

from conclave import Loss
from conclave._holdings import Holding, Holdings
from conclave._requests import Request, Requests
from conclave._wire import Json


def grant(token: int) -> Json:
    return {"token": str(token), "owner": "member"}


def snapshot(*tokens: int, **more: list[Json]) -> Json:
    return {"attached": {"grants": [grant(it) for it in tokens], "forced": []} | more}


def test_outdated_news_grants_no_slot() -> None:
    holdings, granted = Holdings(Requests()), []
    holdings.members["member"] = lambda it, _: granted.append(int(it["token"]))
    holdings.apply(snapshot(4, 2), 6)
    holdings.apply({"slot_granted": grant(5)}, 5)
    holdings.apply(snapshot(2, 4, 5), 5)
    holdings.apply({"slot_granted": grant(8)}, 8)
    holdings.apply(snapshot(2, 4), 7)
    assert granted == [2, 4, 8]


def test_a_snapshot_applies_to_grants_whose_responses_are_late() -> None:
    requests = Requests()
    requests.begin(Request())
    holdings = Holdings(requests)
    holdings.apply(snapshot(2, step_downs=[{"token": "2", "within_ms": "0"}]), 5)
    asked, lost, newer = Holding(2, 2), Holding(3, 5), Holding(4, 6)
    for holding in (asked, lost, newer):
        holdings.add(holding)
    assert asked.was_asked
    assert (asked.loss, lost.loss, newer.loss) == (None, Loss("key_deleted"), None)
