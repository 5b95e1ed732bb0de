"""The arguments of `conclave.enqueue`, and the rest of the schema."""

import json
from datetime import datetime, timedelta, timezone

import psycopg
import pytest
from conftest import StartRelay
from manual import example, install
from servers import BINARY, Cluster, Database, Postgres, eventually, run

WRONG_OPTIONS: dict[str, list[object]] = {
    "delay": [1],
    "group": ["", 7, "é" * 513],
    "unique": ["", "x" * 1025],
    "ordered": ["false"],
    "replace": [1],
    "priority": [1.5, "1", 2**31],
    "attempts": [-1],
    "timeout": [-1, "-1s", 1e30, True],
    "unique_for": [[]],
    "keep_result": ["101 years"],
    "at": [5, "infinity"],
    "headers": [[], {"a": 1}, {"a": None}, {"outbox-id": ""}, {"a": "x" * 16339}],
}


def test_a_mistake_fails_the_transaction(db: Database) -> None:
    mistakes = [
        ((None, "", "{}"), "queue is null"),
        (("", "", "{}"), "1 to 1,024"),
        (("é" * 513, "", "{}"), "1 to 1,024"),
        (("_conclave", "", "{}"), "reserved"),
        ((db.relay_name(), "", "{}"), "reserved"),
        (("a", None, "{}"), "body is null"),
        (("a", "x" * (2**20 + 1), "{}"), "1 MiB"),
        (("a", "", None), "JSON object"),
        (("a", "", "[]"), "JSON object"),
        (("a", "", '{"replace": true}'), 'need "unique"'),
        (("a", "", '{"timeout": "soon"}'), 'interval: "soon"'),
        *[
            (("a", "", json.dumps({"unique": "a", name: value})), f'option "{name}"')
            for name, values in WRONG_OPTIONS.items()
            for value in [None, *values]
        ],
    ]
    with db.connect("app") as connection:
        for arguments, cause in mistakes:
            with pytest.raises(psycopg.DataError, match=cause):
                connection.execute("SELECT conclave.enqueue(%s, %s, %s)", arguments)


def test_options_reach_the_job(db: Database, cluster: Cluster, relay: StartRelay) -> None:
    db.sql(f"ALTER DATABASE {db.name} SET timezone = 'Asia/Tokyo'")
    tomorrow = datetime.now(timezone(timedelta(hours=9))) + timedelta(days=1)
    options = {
        "group": "g",
        "priority": -3.0,
        "attempts": 4,
        "timeout": 1.5,
        "keep_result": "1h30m",
    }
    db.enqueue("later", "", at=f"{tomorrow:%F %T}", headers={})
    db.enqueue("once", "first", "second", unique="k", unique_for="1 day", at="1960-01-01")
    db.enqueue("latest", "first", "second", unique="k", replace=True)
    (uuid,) = db.enqueue("mail", "ä\n", headers={"a": "b"}, ordered=False, **options)
    relay()
    db.await_rows()
    (job,) = cluster.jobs("mail")
    assert job["headers"] == {"a": "b", "outbox-id": uuid}
    assert (job["group"], job["priority"], job["attempts_max"]) == ("g", -3, 4)
    assert (job["attempt_timeout_ms"], job["result_kept_ms"]) == ("1500", "5400000")
    assert round(int(cluster.jobs("later")[0]["left_ms"]) / 3_600_000) == 24
    assert (cluster.bodies("mail"), cluster.bodies("latest")) == (["ä\n"], ["second"])
    assert cluster.cli("queue work once --drain -- cat") == "first"
    assert [it["status"] for it in cluster.jobs("once")] == ["DONE"]


def test_the_largest_jobs_pass(db: Database, cluster: Cluster, relay: StartRelay) -> None:
    label, bodies = "é" * 512, ["", "x" * 2**20, "y" * 2**20, ""]
    db.enqueue(label, *bodies, group=label, headers={"a": "x" * 16338})
    relay()
    db.await_rows()
    assert cluster.bodies(label) == bodies


def test_another_encoding(postgres: Postgres, cluster: Cluster, relay: StartRelay) -> None:
    """These rows double in size on their way, so their batch is too large."""
    db, bodies = install(postgres.create("TEMPLATE template0 ENCODING LATIN1")), ["é" * 2**18] * 3
    db.enqueue("é", *bodies)
    relay(url=db.url("relay"))
    db.await_rows()
    assert cluster.bodies("é") == bodies


def test_a_name_must_survive_its_conversion(postgres: Postgres) -> None:
    db = install(postgres.create("TEMPLATE template0 ENCODING EUC_JP"))
    with pytest.raises(psycopg.DataError, match="UTF-8 and back"):
        db.sql(r"SELECT conclave.enqueue(convert_from('\xadf0', 'EUC_JP'), '')")


def test_only_an_ordered_group_waits(db: Database) -> None:
    db.sql(f"ALTER DATABASE {db.name} SET lock_timeout = '200ms'")
    with db.connect("app") as first, first.transaction():
        first.execute("""SELECT conclave.enqueue('mail', '', '{"group": "ann"}')""")
        db.enqueue("mail", "", group="bob")
        db.enqueue("news", "", group="ann")
        db.enqueue("mail", "", group="ann", ordered=False)
        with pytest.raises(psycopg.errors.LockNotAvailable):
            db.enqueue("mail", "", group="ann")


def test_roles_have_only_what_they_were_granted(db: Database) -> None:
    for user, statement in [
        ("app", "SELECT conclave.relay_delete('[]')"),
        ("relay", "SELECT conclave.fence('a', 1)"),
        ("relay", "TABLE conclave.outbox"),
    ]:
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            db.sql(statement, user=user)


def test_a_batch_fetches_only_its_own_rows_with_stale_statistics(db: Database) -> None:
    db.sql("VACUUM ANALYZE conclave.outbox")
    db.enqueue("mail", *[""] * 5000)
    with db.connect() as connection, connection.transaction():
        connection.execute("""
            SELECT conclave.relay_read(id::text, '', NULL, '{}', 10, 9999)
                FROM conclave.installation;
            SELECT conclave.relay_delete('[{"queue":"mail","first":1,"last":10,"uuids":[]}]');
            SELECT conclave.relay_reject('mail', 1, ''), conclave.relay_backlog();
            SELECT conclave.relay_start();
        """)
        [(fetched,)] = connection.execute("""SELECT seq_tup_read + idx_tup_fetch
            FROM pg_stat_xact_user_tables WHERE relname = 'outbox'""")
    assert 20 <= fetched < 200


def test_an_owner_vacuums_whatever_its_search_path_has(db: Database, relay: StartRelay) -> None:
    db.sql("""
        CREATE FUNCTION never(oid, regclass) RETURNS boolean LANGUAGE sql AS 'SELECT false';
        CREATE OPERATOR = (FUNCTION = never, LEFTARG = oid, RIGHTARG = regclass);
    """)
    relay(url=db.url("owner"))
    eventually(lambda: db.sql("SELECT pg_stat_get_vacuum_count('conclave.outbox'::regclass)")[0])


def test_a_serializable_database(db: Database, relay: StartRelay) -> None:
    db.sql(f"""
        CREATE TABLE prices AS SELECT 1 AS price;
        ALTER DATABASE {db.name} SET default_transaction_isolation = serializable;
    """)
    (running := relay("--ttl=1s")).await_line("WARN", "default_transaction_isolation")
    running.stop()
    exempt = example("ALTER ROLE", "operating/relay")
    db.sql(exempt.replace(" SET", f" IN DATABASE {db.name} SET"))
    running.start()
    with db.connect() as connection, connection.transaction():
        connection.execute("TABLE prices")
        db.sql("UPDATE prices SET price = 2; SELECT conclave.enqueue('mail', '')")
        eventually(lambda: "conclave_relay_jobs_total 1" in running.metrics())
        connection.execute("SELECT conclave.enqueue('mail', '')")


def test_only_later_versions_are_printed() -> None:
    assert run(BINARY, "postgres", "schema", "--from=2") == ""
    with pytest.raises(AssertionError, match="newest version of the schema is 2"):
        run(BINARY, "postgres", "schema", "--from=3")
