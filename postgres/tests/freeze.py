"""Creates the fixture of the release CONCLAVE_BINARY for test_released.py.

Run it with `.ci/postgres freeze`. It writes a directory in `released`, with these files:

- `dump.sql`: a database with that release's schema, the manual's grants, fences and waiting rows.
- `relayed.json`: the schema's version, the position that a killed relay has left in the cluster,
  and the jobs into which that release's next relay turned the rows.
"""

import json
import os
import re
import signal
import tempfile
from base64 import b64decode
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import conclave.postgres
import conclave.tasks
import psycopg
from manual import install
from servers import BINARY, Cluster, Database, Postgres, Relay, eventually, run

RELEASED = Path(__file__).parent / "released"
# The fields of a job that do not come from its row.
INCIDENTAL = {"number", "behind", "job", "age_ms", "left_ms", "enqueued_ms"}


def dump(db: Database, *flags: str) -> str:
    """Without the commands for psql, whose key is random, and which its older versions lack."""
    text = run("pg_dump", *flags, db.url("owner"), encoding="utf-8")
    return re.sub(r"^\\(un)?restrict .*\n", "", text, flags=re.M)


def jobs(cluster: Cluster, queue: str) -> list[dict[str, Any]]:
    return [
        {name: value for name, value in job.items() if name not in INCIDENTAL}
        for job in cluster.jobs(queue)
    ]


def interrupt_a_relay(db: Database, directory: Path) -> None:
    """Leaves a row that was rejected and corrected, and two that were put but not deleted."""
    db.enqueue("rejected", "corrected", "behind it", group="g")
    db.sql("""UPDATE conclave.outbox SET options = options || '{"colour": 1}' WHERE id = 1""")
    db.sql("""
        CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''kept''; END';
        CREATE TRIGGER keep BEFORE DELETE ON conclave.outbox FOR EACH ROW EXECUTE FUNCTION keep();
    """)
    relay = Relay(directory, db.url("relay"), "--ttl=2s")
    try:
        eventually(lambda: db.sql("SELECT id FROM conclave.outbox WHERE error IS NOT NULL"))
        db.enqueue("interrupted", "put", "also put")
        relay.await_line("kept")
    finally:
        relay.stop()
    # The row must be due whatever the clock of a later test says.
    db.sql("""
        DROP FUNCTION keep CASCADE;
        UPDATE conclave.outbox SET options = options - 'colour', retry_at = '2020-01-01 UTC'
        WHERE id = 1;
    """)


def enqueue_a_task(db: Database) -> None:
    """Leaves the row that the Python client writes for a task."""

    def send(to: str, copies: int) -> None: ...

    task = conclave.tasks.App(queue="tasks").task(attempts=5)(send)
    with psycopg.connect(db.url("app")) as connection:
        conclave.postgres.enqueue(connection, task.job(to="ann@example.com", copies=2))


def fill(db: Database) -> None:
    """Uses every option of `conclave.enqueue`."""
    db.enqueue("interrupted", "not put")
    db.enqueue("plain", "", "ä 🐘\n\t'\"\\", '{"task": "send"}')
    db.enqueue("größe/1", "a name that is not ASCII")
    for body in ["one", "two", "three"]:
        for group in ["ann", "bob"]:
            db.enqueue("groups", f"{group} {body}", group=group)
    db.enqueue("options", "unordered", group="g", ordered=False, headers={"a": "b", "é": "ü"})
    db.enqueue("options", "limited", priority=-3, attempts=4, timeout=1.5, keep_result="1h30m")
    db.enqueue("later", "delayed", at="2100-01-01 UTC")
    db.enqueue("once", "first", "dropped", unique="k", unique_for="1 day")
    db.enqueue("latest", "replaced", "second", unique="k", replace=True)
    enqueue_a_task(db)
    for name, token in [("deploy", 17), ("deploy", 23), ("größe/1", 2**63 - 1)]:
        db.sql("SELECT conclave.fence(%s, %s)", name, token, user="app")


def freeze(db: Database, cluster: Cluster, directory: Path, fixture: Path) -> None:
    interrupt_a_relay(db, directory)
    fill(db)
    dumped = dump(db, "--column-inserts")
    (position,) = cluster.jobs(db.relay_name())
    put = cluster.bodies("interrupted")
    assert put == ["put", "also put"], put
    queues = db.sql("SELECT DISTINCT queue FROM conclave.outbox ORDER BY 1")
    relay = Relay(directory, db.url("relay"))
    try:
        db.await_rows()
    finally:
        relay.stop()
    relayed = {queue: jobs(cluster, queue) for queue in queues}
    del relayed["interrupted"][: len(put)]
    recorded = {
        "schema": db.sql("SELECT version FROM conclave.relay_start()")[0],
        "position": {
            "queue": db.relay_name(),
            "key": position["key"],
            "body": b64decode(position["body"]).decode(),
        },
        "jobs": relayed,
    }
    fixture.mkdir(parents=True)
    (fixture / "dump.sql").write_text(dumped, "utf-8")
    (fixture / "relayed.json").write_text(json.dumps(recorded, indent=1) + "\n")


def main() -> None:
    fixture = RELEASED / run(BINARY, "--version").split()[1]
    assert not fixture.exists(), f"{fixture} is frozen"
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
        postgres = Postgres(directory)
        stack.callback(postgres.stop, signal.SIGQUIT)
        cluster = Cluster(directory)
        stack.callback(cluster.stop)
        os.environ["CONCLAVE_ENDPOINTS"] = cluster.endpoints
        freeze(install(postgres.create()), cluster, directory, fixture)


if __name__ == "__main__":
    main()
