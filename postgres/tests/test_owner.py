"""A database's jobs go to one cluster, even if another's relay gets its URL."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
from conftest import StartRelay
from servers import BINARY, WAIT, Cluster, Database


@pytest.fixture
def staging(tmp_path: Path) -> Iterator[Cluster]:
    (directory := tmp_path / "staging").mkdir()
    yield (cluster := Cluster(directory))
    cluster.stop()


def command(what: str, cluster: Cluster, url: str) -> subprocess.CompletedProcess[str]:
    line = [BINARY, f"--endpoints={cluster.endpoints}", "postgres", what]
    variables = os.environ | {"CONCLAVE_POSTGRES_URL": url}
    return subprocess.run(line, env=variables, capture_output=True, text=True, timeout=WAIT)


@pytest.mark.parametrize("schema", [1, 2])
def test_another_clusters_relay_takes_no_job_until_it_adopts_the_database(
    db: Database, cluster: Cluster, staging: Cluster, relay: StartRelay, schema: int
) -> None:
    if schema == 1:
        db.sql("DROP FUNCTION conclave.relay_fence")
        db.sql("GRANT EXECUTE ON FUNCTION conclave.fence TO relay")
    first = relay("--connection-lifetime=200ms")
    first.await_line("relaying")
    refused = command("relay", staging, db.url("relay"))
    assert refused.returncode == 1 and "conclave postgres adopt" in refused.stderr
    assert "only the owner" in command("adopt", staging, db.url("relay")).stderr
    db.enqueue("mail", "before")
    db.await_rows()

    assert command("adopt", staging, db.url("owner")).returncode == 0
    first.await_line("go to another cluster")
    relay(f"--endpoints={staging.endpoints}")
    db.enqueue("mail", "after")
    db.await_rows()
    assert (cluster.bodies("mail"), staging.bodies("mail")) == (["before"], ["after"])


def test_a_relay_goes_on_with_schema_1(db: Database, cluster: Cluster, relay: StartRelay) -> None:
    db.sql("DROP FUNCTION conclave.relay_fence")
    relay().await_line("with schema 1")
    db.enqueue("mail", "a")
    db.await_rows()
    assert cluster.bodies("mail") == ["a"]


@pytest.mark.parametrize(("user", "name"), [("app", "conclave-relay/x"), ("relay", "deploy")])
def test_the_relays_fence_is_only_for_it_and_its_names(db: Database, user: str, name: str) -> None:
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        db.sql("SELECT conclave.relay_fence(%s, 1)", name, user=user)
