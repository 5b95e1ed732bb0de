"""Each committed row is put exactly once, no other row is, and a group keeps its commit order."""

import itertools
import json
import random
import re
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import psycopg
import pytest
from conftest import StartRelay
from link import Link
from manual import install
from servers import ROOT, WAIT, Cluster, Database, PgBouncer, Relay, eventually, run

QUEUES, GROUPS = ["mail", "bills"], ["", "ann", "bob"]


def write(db: Database, done: threading.Event) -> None:
    """The table `ledger` gets the rows that commit, numbered in the order of their commits."""
    while not done.is_set():
        with suppress(psycopg.OperationalError), db.connect() as connection:
            while not done.is_set():
                queue, group = random.choice(QUEUES), random.choice(GROUPS)
                with connection.transaction(force_rollback=random.random() < 0.25):
                    uuids = connection.execute(
                        "SELECT conclave.enqueue(%s, '', %s)::text FROM generate_series(1, %s)",
                        [
                            queue,
                            json.dumps({"group": group} if group else {}),
                            random.randint(1, 3),
                        ],
                    ).fetchall()
                    time.sleep(random.random() / 30)
                    # Only now, so that this lock cannot stand in for the group's.
                    connection.execute("SELECT pg_advisory_xact_lock(0)")
                    for (uuid,) in uuids:
                        connection.execute(
                            "INSERT INTO ledger VALUES (%s, %s, %s)", [uuid, queue, group]
                        )


def commit_one(db: Database, body: str = "") -> str:
    statement = "INSERT INTO ledger SELECT conclave.enqueue('mail', %s), 'mail', '' RETURNING uuid"
    return str(db.sql(statement, body)[0])


def await_relayed(db: Database, uuid: str) -> None:
    eventually(lambda: not db.sql("SELECT 1 FROM conclave.outbox WHERE uuid = %s", uuid))


def active(relays: list[Relay]) -> Relay:
    return eventually(lambda: next(filter(Relay.is_active, relays), None))


def delay_a_put_past_a_takeover(db: Database, cluster: Cluster, link: Link) -> None:
    """The session outlives the lock, so only the guard stops that put."""
    link.hold_at(b"late")
    uuid = commit_one(db, "late")
    assert link.holding.wait(WAIT)
    cluster.cli(f"unlock {db.relay_name()} --force --reason test")
    await_relayed(db, uuid)
    link.release()


def kill_between_put_and_delete(db: Database, _: Cluster, relays: list[Relay]) -> None:
    with db.connect() as blocker:
        blocker.execute("SELECT pg_advisory_lock(1)")
        backend, victim = db.await_blocked("relay_delete"), active(relays)
        victim.stop()
        db.sql("SELECT pg_terminate_backend(%s)", backend)
    victim.start()


def kill_relay(_: Database, __: Cluster, relays: list[Relay]) -> None:
    (victim := active(relays)).stop()
    victim.start()


def pause_relay(db: Database, _: Cluster, relays: list[Relay]) -> None:
    (victim := active(relays)).child.send_signal(signal.SIGSTOP)
    await_relayed(db, commit_one(db))
    victim.child.send_signal(signal.SIGCONT)


def crash_postgres(db: Database, _: Cluster, __: list[Relay]) -> None:
    db.server.stop(signal.SIGQUIT)
    db.server.start()


def kill_leader(db: Database, cluster: Cluster, _: list[Relay]) -> None:
    (leader := eventually(cluster.leader)).stop()
    await_relayed(db, commit_one(db))
    leader.start()


@pytest.mark.parametrize("cluster", [[3]], indirect=True)
def test_exactly_once_and_in_order(
    db: Database, cluster: Cluster, relay: StartRelay, pgbouncer: PgBouncer
) -> None:
    db.sql(f"""
        CREATE TABLE ledger (uuid text, queue text, "group" text, number serial);
        ALTER ROLE relay IN DATABASE {db.name} SET synchronous_commit = off;
        CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NULL; END';
        CREATE TRIGGER stall BEFORE DELETE ON conclave.outbox EXECUTE FUNCTION stall();
    """)
    # This invalid row has the queue `bills` read over a relay's second connection.
    db.sql("INSERT INTO conclave.outbox (queue, body, options) VALUES ('bills', '', 'null')")
    faults = 2 * [kill_between_put_and_delete, kill_relay, pause_relay, crash_postgres, kill_leader]
    done = threading.Event()
    # From another member, the client would move on to the leader.
    leader = cluster.urls[cluster.members.index(eventually(cluster.leader))]
    with ThreadPoolExecutor(6) as pool, Link(leader) as link:
        writers = [pool.submit(write, db, done) for _ in range(6)]
        try:
            first = active([relay("--ttl=1m", f"--endpoints={link.url}")])
            flags = ["--ttl=1s", "--connection-lifetime=1s"]
            relays = [relay(*flags, url=db.url("relay", it)) for it in (0, pgbouncer.port)]
            delay_a_put_past_a_takeover(db, cluster, link)
            first.await_line("standing by")
            assert first.stop(signal.SIGTERM) == 0
            for fault in random.sample(faults, len(faults)):
                print(fault.__name__)
                fault(db, cluster, relays)
                await_relayed(db, commit_one(db))
                db.sql("UPDATE conclave.outbox SET retry_at = now() WHERE error IS NOT NULL")
                time.sleep(random.random() / 2)
        finally:
            done.set()
        for writer in writers:
            writer.result()
    db.await_rows(1)
    assert [it.child.poll() for it in relays] == [None, None]
    jobs = eventually(lambda: {it: cluster.jobs(it) for it in QUEUES})
    ledger = 'SELECT uuid FROM ledger WHERE queue = %s AND "group" = %s ORDER BY number'
    for queue in QUEUES:
        for group in GROUPS:
            put = [it["headers"]["outbox-id"] for it in jobs[queue] if it["group"] == group]
            committed = db.sql(ledger, queue, group)
            assert committed and sorted(put) == sorted(committed), "not exactly once"
            assert not group or put == committed, "not in order"


def test_the_delete_is_durable_whatever_the_default(db: Database) -> None:
    with db.connect("relay") as connection:
        connection.execute(
            "SET synchronous_commit = off; BEGIN; SELECT conclave.relay_delete('[]')"
        )
        assert connection.execute("SHOW synchronous_commit").fetchone() == ("on",)


def test_a_new_schema_gets_a_new_lock(db: Database, cluster: Cluster, relay: StartRelay) -> None:
    running = relay()
    for _ in range(2):
        db.enqueue("mail", "a", "b")
        db.await_rows()
        running.await_line("relaying", db.relay_name())
        db.sql("DROP SCHEMA conclave CASCADE")
        install(db)
    db.sql("TRUNCATE conclave.installation, conclave.outbox")
    db.enqueue("mail", "a", "b")
    db.await_rows()
    assert cluster.bodies("mail") == ["a", "b"] * 3


def test_a_restored_id_is_not_taken_for_a_sent_row(
    db: Database, cluster: Cluster, relay: StartRelay
) -> None:
    for body in "ab":
        db.sql("TRUNCATE conclave.outbox RESTART IDENTITY")
        db.enqueue("mail", body)
        running = relay("--ttl=1h")
        db.await_rows()
        assert running.stop(signal.SIGTERM) == 0
    assert cluster.bodies("mail") == ["a", "b"]


def test_a_relay_may_start_before_both_servers(
    db: Database, cluster: Cluster, relay: StartRelay
) -> None:
    db.enqueue("mail", "a")
    db.server.stop(signal.SIGINT)
    cluster.stop()
    try:
        (running := relay()).await_line("retrying", "PostgreSQL")
        assert "conclave_relay_database_up 0" in running.metrics()
    finally:
        db.server.start()
    running.await_line("retrying", "Conclave")
    eventually(lambda: 'oldest_row_seconds{queue="mail"}' in running.metrics())
    cluster.members[0].start()
    db.await_rows()


def test_a_relay_may_run_during_a_restore(db: Database, relay: StartRelay) -> None:
    db.enqueue("mail", "a")
    restored = db.server.create()

    def restore(*sections: str) -> None:
        dump = run("pg_dump", *(f"--section={it}" for it in sections), db.url("owner"))
        run("psql", "-vON_ERROR_STOP=1", restored.url("owner"), input=dump)

    restore("pre-data")
    relay("--keep-trying", url=restored.url("owner")).await_line("retrying")
    restore("data", "post-data")
    restored.await_rows()
    assert restored.relay_name() == db.relay_name()


def test_the_relay_of_a_copy_warns(db: Database, relay: StartRelay) -> None:
    copy = db.server.create(f"TEMPLATE {db.name}")
    eventually(relay().is_active)
    (standby := relay()).await_line("standing by")
    relay(url=copy.url("relay")).await_line("WARN", db.name, copy.name)
    assert "WARN" not in standby.log()


def test_the_recipe_for_staging_leaves_nothing_of_production(db: Database) -> None:
    db.enqueue("mail", "a")
    db.sql("SELECT conclave.fence('deploy', 1000)")
    production = db.relay_name()
    page = (ROOT / "docs/operating/relay.md").read_text()
    (recipe,) = re.findall(r"for staging.*?`(TRUNCATE.*?)`", page)
    db.sql(recipe, user="owner")
    db.sql("SELECT conclave.fence('deploy', 1), conclave.relay_start()")
    assert db.relay_name() != production and not db.sql("TABLE conclave.outbox")


def test_the_relay_rests_after_two_slow_reads(db: Database, relay: StartRelay) -> None:
    """Each read takes at least 100 ms. The second finds a row, and the third finds none."""
    db.sql("""
        CREATE TABLE reads (number serial, at timestamptz DEFAULT clock_timestamp());
        ALTER FUNCTION conclave.relay_read SET SCHEMA public;
        CREATE FUNCTION conclave.relay_read(text, text, text[], text[], integer, integer)
        RETURNS TABLE (queue text, id bigint, uuid text, body text, options text, bytes integer)
        LANGUAGE sql SECURITY DEFINER AS $$
            INSERT INTO reads DEFAULT VALUES;
            SELECT pg_sleep(0.1);
            SELECT conclave.enqueue('mail', '') WHERE currval('reads_number_seq') % 2 = 0;
            SELECT * FROM public.relay_read($1, $2, $3, $4, $5, $6);
        $$;
    """)
    relay()
    eventually(lambda: db.sql("SELECT number FROM reads WHERE number = 4"))
    starts = db.sql("SELECT at FROM reads WHERE number > 1 ORDER BY number")
    # A busy machine only lengthens these.
    assert all((b - a).total_seconds() >= 0.5 for a, b in itertools.pairwise(starts))
