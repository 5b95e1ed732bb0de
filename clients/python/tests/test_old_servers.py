"""The client says so if it meets a server that is too old for it."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from harness import Proxy, post, rejection, response

from conclave import Client, Error, InvalidArgument
from conclave._transport import Transport
from conclave._wire import Json
from conclave.testing import Cluster

TIMES = {"enqueued_ms", "started_ms", "finished_ms"}


@contextmanager
def too_old() -> Iterator[None]:
    with pytest.raises(Error, match=r"0\.1\.7 or later; upgrade the servers") as raised:
        yield
    assert (raised.value.reason, raised.value.may_have_applied) == ("UPGRADE_UNFINISHED", False)


def omit(monkeypatch: pytest.MonkeyPatch, fields: set[str]) -> None:
    """Removes these fields from all responses."""

    def without(value: Any) -> Any:
        if isinstance(value, dict):
            return {name: without(it) for name, it in value.items() if name not in fields}
        return list(map(without, value)) if isinstance(value, list) else value

    async def shortened(*arguments: Any, **options: Any) -> Any:
        return without(await call(*arguments, **options))

    call = Transport.call
    monkeypatch.setattr(Transport, "call", shortened)


@pytest.mark.parametrize(
    ("path", "body"), [("/v1/queue/future", {}), ("/v1/queue/put", {"future": False})]
)
def test_a_method_or_field_that_the_server_lacks(client: Client, path: str, body: Json) -> None:
    engine = client._inner._engine
    with too_old():
        engine.block(engine.call(path, body))


def test_an_invalid_value_may_look_like_an_unknown_field(client: Client, name: str) -> None:
    zone = "invalid Request: unrecognized field name 'x'"
    with pytest.raises(InvalidArgument):
        client.queue(name).schedule(name, "", cron="* * * * *", zone=zone)


@pytest.mark.parametrize("body", ["", "404 page not found", {"code": 404, "message": "no route"}])
def test_the_404_of_a_proxy_asks_for_no_upgrade(
    proxy: Proxy, proxied: Client, name: str, body: object
) -> None:
    proxied.timestamp()
    proxy.reject, proxy.rejection = {b"/v1/queue/list"}, response(404, body)
    with pytest.raises(Error, match="HTTP 404") as raised:
        proxied.queue(name).stats()
    assert raised.value.reason == ""


LOOPS: dict[str, Callable[[Client, str], object]] = {
    "one queue": lambda client, name: client.queue(name).work(print),
    "several queues": lambda client, name: client.work([name, name + "b"], print),
    "leader": lambda client, name: client.election(name).lead(print, priority=1),
    "slots": lambda client, name: client.slots(name, 1).serve(print),
}


@pytest.mark.parametrize("loop", LOOPS)
def test_a_loop_ends_and_keeps_its_session(
    proxy: Proxy, proxied: Client, name: str, loop: str
) -> None:
    proxy.reject_text = {b'"queues"', b'"priority"', b"/v1/slots/join"}
    message = "invalid Request: unrecognized field name 'queues' at line 1 column 9"
    proxy.rejection = rejection(400, 3, "INVALID_ARGUMENT", message)
    session = proxied.session()
    with too_old():
        LOOPS[loop](proxied, name)
    assert not session.lost


def test_a_response_without_the_newest_fields(
    client: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    queue = client.queue(name)
    job = queue.job(queue.put(""))
    omit(monkeypatch, TIMES | {"progress", "snoozes", "group_rate", "paused_groups"})
    for call in (job.status, queue.find, queue.stats, queue.settings):
        with too_old():
            call()


def test_a_job_is_given_back_until_the_upgrade_is_finished(
    cluster: Cluster, client: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    number = client.queue(name).put("")
    omit(monkeypatch, {"progress"})
    with too_old():
        client.queue(name).work(print)
    [job] = post(cluster.endpoints[0], "/v1/queue/show", number=number)["jobs"]
    assert (job["status"], job["attempts"]) == ("READY", 0)
