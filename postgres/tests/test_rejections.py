"""What Conclave rejects waits in the outbox, and everything else goes on."""

import json
import re
import signal

import pytest
from conftest import StartRelay
from link import Link
from manual import example, install
from servers import BINARY, ROOT, TOOLS, WAIT, Cluster, Database, eventually, run

NUMBERS = [str(it) for it in range(1500)]


def test_a_full_queue(db: Database, cluster: Cluster, relay: StartRelay) -> None:
    cluster.cli("queue create full --jobs-max 7")
    db.enqueue("full", *NUMBERS, group="ann")
    relay().await_line("wait", 'queue="full"', "is full")
    for queue in ["a", "z"]:
        db.enqueue(queue, *NUMBERS)
    db.await_rows(len(NUMBERS) - 7)
    cluster.cli("queue create full --jobs-max 2000")
    db.await_rows()
    assert [cluster.bodies(it) for it in ["a", "full", "z"]] == [NUMBERS] * 3


def add_role(db: Database) -> None:
    script = f'conclave() {{ "{BINARY}" "$@"; }}\nOWNER_URL={db.url("owner")}\n'
    run("bash", "-ec", script + example("role add", "operating/relay"))


@pytest.mark.parametrize("cluster", [[1, "--bcrypt-cost=4"]], indirect=True)
def test_the_role_of_a_relay_covers_only_its_database(
    db: Database, cluster: Cluster, relay: StartRelay
) -> None:
    add_role(db)
    for line in [
        # This role covers all databases.
        "role add any",
        "role grant any readwrite --lock conclave-relay",
        "role grant any readwrite --prefix _conclave/queue/conclave-relay%2F",
        "role grant any write --queue mail",
        *(f"user add {it}" for it in ["root", "relay", "any"]),
        *(f"user grant {it} {it}" for it in ["root", "relay", "any"]),
        "auth enable",
    ]:
        cluster.cli(line, stdin="pw")
    other = install(db.server.create())
    other.enqueue("mail", "a")
    relay("--user=any:pw", url=other.url("relay"))
    other.await_rows()
    for command in ["queue purge {}", "unlock {} --force --reason test"]:
        with pytest.raises(AssertionError, match="permission"):
            cluster.cli(command.format(other.relay_name()) + " --user relay:pw")


@pytest.mark.parametrize("cluster", [[1, "--bcrypt-cost=4"]], indirect=True)
def test_a_forbidden_queue(db: Database, cluster: Cluster, relay: StartRelay) -> None:
    add_role(db)
    for line in ["user add root", "user grant root root", "user add relay", "auth enable"]:
        cluster.cli(line, stdin="pw")
    without_role = relay("--user=relay:pw")
    assert without_role.child.wait(WAIT) == 1 and db.relay_name() in without_role.log()

    cluster.cli("user grant relay relay --user root:pw")
    db.enqueue("bills", "a", "b", "c")
    db.enqueue("mail", *NUMBERS)
    (running := relay("--user=relay:pw")).await_line("wait", 'queue="bills"', "permission")
    db.await_rows(3)
    cluster.cli("role grant relay write --queue bills --user root:pw")
    running.await_line("no longer wait", "bills")
    cluster.cli("auth disable --user root:pw")
    assert (cluster.bodies("bills"), cluster.bodies("mail")) == (["a", "b", "c"], NUMBERS)


def test_a_put_that_was_applied_but_whose_retry_is_rejected(
    db: Database, cluster: Cluster, relay: StartRelay
) -> None:
    db.enqueue("mail", body := "x" * 1_000_000)
    with Link(cluster.urls[0]) as link:
        # The position ends the put.
        link.cut_after(b"uuids")
        running = relay("--ttl=1m", f"--endpoints={link.url}")
        eventually(lambda: cluster.jobs("mail"))
        cluster.stop()
        cluster.members[0].start("--max-request-bytes=65536")
        link.release()
        running.await_line("large")
        db.await_rows()
    assert cluster.bodies("mail") == [body]


@pytest.mark.parametrize("cluster", [[1, "--max-request-bytes=65536"]], indirect=True)
def test_a_row_above_the_servers_limit(db: Database, cluster: Cluster, relay: StartRelay) -> None:
    padded = [it.ljust(2000) for it in NUMBERS]
    _, uuid, _ = db.enqueue("mail", "before", "x" * 1_000_000, "after", group="ann")
    db.enqueue("mail", *padded, group="bob")
    db.enqueue("news", "a", group="ann")
    (running := relay()).await_line("a row waits", uuid, "large")
    db.await_rows(2)
    assert db.sql(example("WHERE error", "operating/relay"), user="owner") == ["mail"]
    assert "conclave_relay_rejected_rows_total 0" not in running.metrics()
    db.sql("DELETE FROM conclave.outbox WHERE uuid = %s", uuid)
    db.await_rows()
    assert cluster.bodies("mail") == ["before", *padded, "after"]


def test_a_row_with_the_key_of_a_dead_job(
    db: Database, cluster: Cluster, relay: StartRelay
) -> None:
    cluster.cli("queue put mail dead --group ann --unique bill")
    job = json.loads(cluster.cli("queue take mail -o json"))
    cluster.cli(f"queue nack {job['number']} {job['token']} --dead")
    db.enqueue("mail", "before")
    (uuid,) = db.enqueue("mail", "again", unique="bill")
    db.enqueue("mail", "after")
    db.enqueue("news", "other")
    relay().await_line("a row waits", uuid, "dead")
    db.await_rows(1)
    assert cluster.bodies("mail") == ["dead", "before", "after"]
    assert cluster.bodies("news") == ["other"]
    cluster.cli(f"queue cancel {job['number']}")
    db.sql("UPDATE conclave.outbox SET retry_at = retry_at - interval '1 minute'")
    db.await_rows()
    assert cluster.bodies("mail") == ["before", "after", "again"]


def test_edited_rows_are_retried(db: Database, cluster: Cluster, relay: StartRelay) -> None:
    db.enqueue("mail", "a", "b", group="ann")
    db.enqueue("mail", "c", "d")
    edit = "UPDATE conclave.outbox SET options = options || %s WHERE body = %s"
    db.sql(edit, '{"replace": true}', "a")
    db.sql(edit, '{"colour": 1}', "c")
    (running := relay()).await_line("a row waits", "unique key")
    running.await_line("a row waits", "colour")
    db.await_rows(3)
    db.sql("""UPDATE conclave.outbox
        SET options = options - 'replace' - 'colour', retry_at = retry_at - interval '1 minute'""")
    db.await_rows()
    assert cluster.bodies("mail") == ["d", "a", "b", "c"]


def test_many_invalid_rows_do_not_starve_their_queue(
    db: Database, cluster: Cluster, relay: StartRelay
) -> None:
    """Here a minute passes whenever the relay has rejected another 10 rows, half of a turn."""
    db.enqueue("mail", *NUMBERS[:100])
    db.sql("UPDATE conclave.outbox SET options = 'null'")
    db.enqueue("mail", "valid")
    running, rejected = relay(), 0
    a_minute_later = """LOCK conclave.outbox;
        UPDATE conclave.outbox SET retry_at = now() WHERE retry_at IS NOT NULL"""

    def is_relayed() -> list[str]:
        nonlocal rejected
        if (count := running.log().count("a row waits")) >= rejected + 10:
            db.sql(a_minute_later)
            rejected = running.log().count("a row waits")
        assert count < 500, "the same rows are rejected over and over"
        return cluster.bodies("mail")

    assert eventually(is_relayed) == ["valid"]
    db.sql("UPDATE conclave.outbox SET options = '{}', retry_at = NULL WHERE body = '99'")
    db.await_rows(99)


def test_a_row_does_not_wait_for_the_turns_of_deleted_ones(db: Database, relay: StartRelay) -> None:
    """Its own turn would be the sixth."""
    *_, last = db.enqueue("mail", *NUMBERS[:101])
    db.sql("UPDATE conclave.outbox SET options = 'null'")
    db.enqueue("mail", "valid")
    running = relay()
    db.await_rows(101)
    db.sql("DELETE FROM conclave.outbox WHERE uuid <> %s", last)
    for _ in range(5):
        db.sql("UPDATE conclave.outbox SET retry_at = now()")
        eventually(lambda: db.sql("SELECT 1 FROM conclave.outbox WHERE retry_at > now()"))
    eventually(lambda: running.log().count(last) > 1)


@pytest.mark.parametrize("statement_timeout", ["0", "3s"])
def test_a_slow_read_behind_an_invalid_row_delays_no_other_queue(
    db: Database, relay: StartRelay, statement_timeout: str
) -> None:
    db.sql(f"ALTER ROLE relay IN DATABASE {db.name} SET statement_timeout = '{statement_timeout}'")
    db.enqueue("mail", "a", "b", group="ann")
    db.sql("""UPDATE conclave.outbox SET options = options || '{"colour": 1}' WHERE id = 1""")
    (running := relay()).await_line("a row waits")
    db.sql("""
        CREATE FUNCTION stall() RETURNS boolean LANGUAGE plpgsql
            AS 'BEGIN PERFORM pg_sleep(600); RETURN true; END';
        CREATE POLICY slow ON conclave.outbox USING (body <> 'b' OR stall());
        ALTER TABLE conclave.outbox ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
    """)
    eventually(lambda: db.sql("SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))
    if statement_timeout != "0":
        running.await_line("wait", 'queue="mail"', "statement timeout")
    db.enqueue("news", *NUMBERS)
    db.await_rows(2)
    running.stop(signal.SIGTERM)
    db.enqueue("news", "after a takeover")
    running.start()
    db.await_rows(2)
    assert "not relaying" not in running.log()


def test_retries_need_no_second_connection(
    db: Database, cluster: Cluster, relay: StartRelay
) -> None:
    eventually((running := relay()).is_active)
    db.sql(f"ALTER DATABASE {db.name} CONNECTION LIMIT 0")
    cluster.cli("queue create full --jobs-max 2")
    db.sql("SELECT conclave.enqueue(unnest('{full,full,full,mail}'::text[]), '')")
    db.await_rows(1)
    assert "not relaying" not in running.log()


def test_few_puts_find_one_queue_among_many(db: Database, relay: StartRelay) -> None:
    db.sql("""
        SELECT conclave.enqueue('tenant' || generate_series(1, 500), '');
        UPDATE conclave.outbox SET options = 'null' WHERE id = 77;
    """)
    (before,) = db.sql("SELECT txid_current()")
    running = relay()
    db.await_rows(1)
    assert "conclave_relay_jobs_total 499\n" in running.metrics()
    # Each put is followed by one transaction that writes.
    assert db.sql("SELECT txid_current()")[0] - before < 100


def test_a_backlog_delays_others_by_one_put(
    db: Database, cluster: Cluster, relay: StartRelay
) -> None:
    db.enqueue("a", *NUMBERS * 3)
    db.enqueue("b", "urgent")
    relay()
    db.await_rows()
    assert int(cluster.jobs("b")[0]["number"]) < int(cluster.jobs("a")[999]["number"])


def test_a_standby_reports_what_the_alerts_need(
    db: Database, cluster: Cluster, relay: StartRelay
) -> None:
    cluster.cli('queue create a"\\ --jobs-max 1')
    db.enqueue('a"\\', "a", "b")
    (first := relay()).await_line("wait")
    (standby := relay()).await_line("standing by")
    eventually(lambda: r'oldest_row_seconds{queue="a\"\\"} ' in standby.metrics())
    assert "conclave_relay_jobs_total 1\n" in first.metrics() and not standby.is_active()
    run(TOOLS / "prometheus/usr/bin/promtool", "check", "metrics", input=standby.metrics())
    for page in ["monitoring/alerts.yaml", "operating/relay.md"]:
        names = re.findall(r"conclave_relay_\w+", (ROOT / "docs" / page).read_text())
        assert names and all(f"\n{it}" in standby.metrics() for it in names)
    # The console and the alerts look for ready and dead jobs.
    assert [it["status"] for it in cluster.jobs(db.relay_name())] == ["DELAYED"]


def test_the_log_says_why_ages_are_missing(db: Database, relay: StartRelay) -> None:
    db.sql("REVOKE ALL ON FUNCTION conclave.relay_backlog FROM relay")
    relay().await_line("permission denied", "relay_backlog")
