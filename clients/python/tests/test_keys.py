from typing import Any

import pytest
from harness import WAIT, cli, post, until

from conclave import Client, Conflict, Error, Instance
from conclave.testing import Cluster


def test_conditional_writes_and_watches(client: Client, name: str) -> None:
    keys, large = client.keys, bytes(1_000_000)
    with keys.watch(name, prefix=True) as events:
        revision = keys.put(name, "", if_revision=0)
        with pytest.raises(Conflict):
            keys.put(name, "x", if_revision=0)
        keys.commit(put={name + "b": large}, delete=[name], if_revisions={name: revision})
        assert [events.next(WAIT).value for _ in range(3)] == [b"", None, large]
    assert keys.get(name) is None
    assert keys.delete(name, prefix=True) == 1
    with keys.watch(name, after=revision) as events:
        assert events.next(WAIT).value is None


def test_a_scan_reads_all_pages(client: Client, name: str) -> None:
    for batch in range(11):
        client.keys.commit(put={f"{name}/{batch:02}{n:02}": "" for n in range(100)})
    expected = [f"{name}/{n:04}".encode() for n in range(1100)]
    assert [it.key for it in client.keys.scan(name)] == expected
    assert [it.key for it in client.keys.scan(name, limit=1001)] == expected[:1001]
    assert [it.key for it in client.keys.scan(name, reverse=True)] == expected[::-1]


def test_a_scan_has_bounds_an_order_and_a_limit(client: Client, name: str) -> None:
    def scan(prefix: str = f"{name}/", **options: Any) -> bytes:
        return b"".join(it.value for it in client.keys.scan(prefix, **options))

    client.keys.commit(put={name + it: it[-1] for it in (".", "/1", "/2", "/3", "0")})
    assert scan(end=f"{name}/3", reverse=True, limit=1) == b"2"
    assert scan(start=f"{name}/2", reverse=True) == b"32"
    assert scan(start="", end=b"\xff", limit=9) == b"123"
    assert scan("", start=f"{name}/3", limit=2) == b"30"
    assert scan(end="") == scan("", end=b"\0") == scan(start=f"{name}0") == b""
    with pytest.raises(ValueError, match="limit"):
        scan(limit=0)


def test_a_watch_reports_compaction(client: Client, cluster: Cluster, name: str) -> None:
    revisions = [client.keys.put(name, "x") for _ in range(3)]
    post(cluster.endpoints[0], "/v3/kv/compaction", revision=revisions[-1])
    with client.keys.watch(name, after=revisions[0]) as events, pytest.raises(Error) as raised:
        events.next(WAIT)
    assert raised.value.reason == "REVISION_COMPACTED"


def test_a_key_expires(client: Client, name: str) -> None:
    with client.keys.watch(name) as events:
        client.keys.put(name, "x", ttl=2)
        assert [events.next(WAIT).value for _ in range(2)] == [b"x", None]


def test_a_registration_is_repaired_and_removed(
    client: Client, other: Client, cluster: Cluster, name: str
) -> None:
    instance = Instance("web.example:80", {"zone": "a"})
    client.keys.put(f"{name}/junk", "[]")
    client.service(f"{name}/nested").register("nested.example:80")
    with client.service(name).watch() as lists:
        assert lists.next(WAIT) == []
        other.service(name).register(instance.address, instance.metadata)
        assert lists.next(WAIT) == [instance]
        assert instance.address in cli(cluster, "service", "list", name)
        client.keys.delete(f"{name}/{instance.address}")
        assert [lists.next(WAIT), lists.next(WAIT)] == [[], [instance]]
        other.close()
        assert lists.next(WAIT) == []


def test_the_later_registration_owns_an_address(client: Client, name: str) -> None:
    service = client.service(name)
    first, second, third = (service.register("web.example:80", n) for n in (1, 2, 3))
    first.deregister()
    assert service.instances() == [Instance("web.example:80", 3)]
    third.deregister()
    until(lambda: service.instances() == [Instance("web.example:80", 2)])
    second.deregister()
    assert service.instances() == []


def test_deregistering_logs_no_loss(
    cluster: Cluster, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    with cluster.connect() as client:
        client.service(name).register("first.example:80").deregister()
        client.service(name).register("second.example:80")
    assert caplog.messages == []
