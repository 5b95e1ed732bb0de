"""The databases of releases keep working after an upgrade. freeze.py creates their fixtures."""

import json
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import psycopg
import pytest
from conftest import StartRelay
from freeze import RELEASED, dump, jobs
from servers import BINARY, Cluster, Database, Postgres, run

FENCE = "SELECT conclave.fence(%s, %s)"


@pytest.fixture(params=sorted(it.name for it in RELEASED.iterdir()))
def fixture(request: pytest.FixtureRequest) -> Path:
    return RELEASED / str(request.param)


@pytest.fixture
def recorded(fixture: Path) -> Any:
    return json.loads((fixture / "relayed.json").read_text())


@pytest.fixture
def upgraded(postgres: Postgres, fixture: Path, recorded: Any) -> Iterator[Database]:
    db = postgres.create()
    db.sql((fixture / "dump.sql").read_text("utf-8"), user="owner")
    db.sql(run(BINARY, "postgres", "schema", f"--from={recorded['schema']}"), user="owner")
    yield db
    db.drop()


def test_an_upgrade_gives_the_schema_of_a_new_installation(
    upgraded: Database, db: Database
) -> None:
    """If this fails, a released migration was edited. Add a step to schema.rs instead."""
    assert dump(upgraded, "--schema-only") == dump(db, "--schema-only")


def test_waiting_rows_become_the_same_jobs(
    upgraded: Database, recorded: Any, cluster: Cluster, relay: StartRelay
) -> None:
    # The release's relay was killed after it had put two of the rows, which must not be put again.
    queue, key, body = (recorded["position"][it] for it in ["queue", "key", "body"])
    cluster.cli(f"queue put {queue} {body} --unique {key} --delay 365d")
    upgraded.enqueue("groups", "after the upgrade", group="ann")
    relay(url=upgraded.url("relay"))
    upgraded.await_rows()

    found = {queue: jobs(cluster, queue) for queue in recorded["jobs"]}
    assert cluster.bodies("groups")[-1] == "after the upgrade"
    found["groups"].pop()
    for queue, expected in recorded["jobs"].items():
        assert len(found[queue]) == len(expected), queue
        for job, then in zip(found[queue], expected, strict=True):
            # Jobs may gain fields.
            assert {name: job[name] for name in then} == then
    due = time.time() + int(cluster.jobs("later")[0]["left_ms"]) / 1000
    assert due == pytest.approx(datetime(2100, 1, 1, tzinfo=UTC).timestamp(), abs=60)


def test_fences_still_hold(upgraded: Database) -> None:
    for name, highest in [("deploy", 23), ("größe/1", 2**63 - 1)]:
        with pytest.raises(psycopg.Error, match=f"has seen token {highest}") as raised:
            upgraded.sql(FENCE, name, highest - 1, user="app")
        assert raised.value.sqlstate == "CV001"
        upgraded.sql(FENCE, name, highest, user="app")
