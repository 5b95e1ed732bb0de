"""URLs, TLS and pools. The fixture `relay` checks that no log has the password."""

import shutil
import signal
import socket
import subprocess
from pathlib import Path

from conftest import StartRelay
from manual import install
from servers import (
    BINARY,
    NOT_ROOT,
    PASSWORD,
    PORTS,
    WAIT,
    Cluster,
    Database,
    PgBouncer,
    Process,
    Relay,
    eventually,
    run,
)


def test_urls_that_work(db: Database, relay: StartRelay, pgbouncer: PgBouncer) -> None:
    direct, pooled, port = db.url("relay"), db.url("relay", pgbouncer.port), db.server.port
    ca = f"sslrootcert={db.server.certs}/ca.pem"
    for url in [
        f"{pooled}?sslmode=verify-full&{ca}",
        f"{pooled}?sslmode=require&pgbouncer=true&connection_limit=1&supa=base-pooler.x",
        f"{direct}?sslmode=require&channel_binding=require&options=-c%20timezone%3DAsia/Tokyo",
        f"{direct}?sslmode=verify-ca&{ca}".replace("localhost", "127.0.0.2"),
        f"{direct}?target_session_attrs=read-write".replace("@", "@localhost:1,"),
        f"{db.url('relay', 1)}?port={port}",
        f"{db.url('relay', 1)}?host={db.server.directory}&port={port}&targetServerType=primary",
        f"jdbc:postgresql://localhost:{port}/{db.name}?user=relay&password={PASSWORD}&ssl=true&{ca}",
        f"postgresql+psycopg://relay@/{db.name}?host={db.server.directory}&port={port}",
        f"{direct}?ssl=disable",
        f'\ufeff "{direct}?sslmode=disable" \r\n\r\n',
    ]:
        db.enqueue("mail", url)
        running = relay(url=url)
        db.await_rows()
        assert running.stop(signal.SIGINT) == 0 and "WARN" not in running.log(), url


def test_a_silent_host_is_skipped(db: Database, relay: StartRelay) -> None:
    with socket.create_server(("127.0.0.1", port := next(PORTS))):
        url = db.url("relay").replace("@", f"@localhost:{port},")
        eventually(relay(url=f"{url}?connect_timeout=1").is_active)


def test_the_log_has_the_error_of_each_host(db: Database, relay: StartRelay) -> None:
    wrong = db.url("relay").replace("@", "x@")
    one_is_down = relay(url=wrong.replace(f"/{db.name}", f",localhost:1/{db.name}"))
    one_is_down.await_line("retrying", "host 1", "authentication failed", "host 2", "refused")
    both_reject = relay(url=wrong.replace("@", f"@127.0.0.2:{db.server.port},"))
    assert both_reject.child.wait(WAIT) == 1
    # The reader of the metrics may have logged the same error before.
    assert both_reject.log().splitlines()[-1].count("authentication failed") == 2


def test_relays_follow_their_url(db: Database, cluster: Cluster, relay: StartRelay) -> None:
    def move(running: Relay, url: str) -> None:
        (written := running.url_file.with_suffix(".new")).write_text(url)
        written.replace(running.url_file)

    # The copy is older than the delete of the row.
    db.enqueue("mail", "before")
    copy = db.server.create(f"TEMPLATE {db.name}")
    first = relay("--connection-lifetime=100ms")
    db.await_rows()
    (standby := relay("--connection-lifetime=100ms")).await_line("standing by")

    move(first, db.url("relay", 1))
    first.await_line("WARN", "no new connection", "refused")
    eventually(lambda: "conclave_relay_database_up 0" in first.metrics())
    assert first.is_active()

    copy.enqueue("mail", "after")
    move(first, copy.url("relay"))
    copy.await_rows()
    assert cluster.bodies("mail") == ["before", "after"] and "not relaying" not in first.log()

    other = install(db.server.create())
    move(standby, other.url("relay"))
    standby.await_line("relaying", other.relay_name())
    move(first, other.url("relay"))
    first.await_line("standing by", other.relay_name())


def test_a_replica_is_skipped_until_it_is_promoted(
    db: Database, cluster: Cluster, relay: StartRelay, tmp_path: Path
) -> None:
    data, port, primary = tmp_path / "replica", next(PORTS), db.server
    source = [f"-h{primary.directory}", f"-p{primary.port}", "-Upostgres"]
    run("pg_basebackup", *source, f"-D{data}", "--write-recovery-conf", "--checkpoint=fast")
    replica = Process(tmp_path / "log", *NOT_ROOT, "postgres", f"-D{data}", "-k", "", f"-p{port}")
    try:
        replica.await_line("started streaming")
        relay(url=db.url("relay").replace("@", f"@localhost:{port},"))
        db.enqueue("mail", "a")
        db.await_rows()
        primary.child.send_signal(signal.SIGINT)
        primary.child.wait(WAIT)
        statements = ["-cSELECT pg_promote()", "-cSELECT conclave.enqueue('mail', 'b')"]
        run("psql", *statements, db.url("postgres", port))
        eventually(lambda: cluster.bodies("mail") == ["a", "b"])
    finally:
        replica.stop(signal.SIGQUIT)
        if primary.child.poll() is not None:
            primary.start()
    shutil.rmtree(data)


def test_a_client_certificate(db: Database, relay: StartRelay) -> None:
    db.sql("CREATE DATABASE certified OWNER owner")
    db, certs = install(Database(db.server, "certified")), db.server.certs
    assert relay(url=db.url("relay")).child.wait(WAIT) == 1
    url = f"{db.url('relay')}?sslcert={certs}/relay.pem&sslkey={certs}/relay-key.pem"
    eventually(relay(url=url).is_active)


def test_a_wrong_setting_ends_the_relay(
    db: Database, relay: StartRelay, pgbouncer: PgBouncer
) -> None:
    url, certs, newer = db.url("relay"), db.server.certs, install(db.server.create())
    (start,) = newer.sql("SELECT pg_get_functiondef('conclave.relay_start'::regproc)")
    newer.sql(start.replace("SELECT 1,", "SELECT 2,"))
    unnamed = url.replace("localhost", "127.0.0.2")
    for wrong, cause in {
        url.replace("@", "x@"): "authentication failed",
        db.url("relay", pgbouncer.port).replace("@", "x@"): "authentication failed",
        f"{url}x": "does not exist",
        f"{url}?sslmode=verify-full": "not signed by a trusted CA",
        f"{url}?ssl=require": "not signed by a trusted CA",
        f"{url}?sslmode=verify-ca&sslrootcert={certs}/relay.pem": "not signed by a trusted CA",
        f"{unnamed}?sslmode=verify-full&sslrootcert={certs}/ca.pem": "not valid for name",
        f"{url}?sslrootcert=/missing": "cannot read /missing",
        db.url("app"): "EXECUTE",
        db.server.create().url("relay"): "conclave postgres schema",
        newer.url("relay"): "has version 2",
        "": "is empty",
    }.items():
        failed = relay(url=wrong)
        assert failed.child.wait(WAIT) in (1, 64) and cause in failed.log(), wrong


def test_a_relay_can_wait_for_its_schema(db: Database, relay: StartRelay) -> None:
    db.sql("DROP SCHEMA conclave CASCADE")
    relay("--keep-trying").await_line("retrying", "conclave postgres schema")
    install(db).enqueue("mail", "a")
    db.await_rows()


def test_a_relay_can_wait_for_its_token(db: Database, relay: StartRelay, tmp_path: Path) -> None:
    token = tmp_path / "token"
    running = relay("--keep-trying", f"--auth-jwt-token-file={token}")
    running.await_line("retrying", str(token))
    token.write_text("unused")
    db.enqueue("mail", "a")
    db.await_rows()


def test_wrong_flags(db: Database, tmp_path: Path) -> None:
    for flag, cause in {
        "--ttl=1s": "no database",
        db.url("relay"): "takes no arguments",
        f"--url={db.url('relay')}": "--url-file",
        f"--url-file={db.url('relay')}": "takes no URL",
        f"--url-file={tmp_path}": "regular file",
        "--url-file=/missing": "/missing: No such file",
        "--poll=0": "1ms to 1m",
        "--namespace=a": "cluster-wide",
    }.items():
        command = [BINARY, "postgres", "relay", flag]
        done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT, env={})
        assert done.returncode == 64 and cause in done.stderr and PASSWORD not in done.stderr, flag


def test_a_relay_without_a_database_gives_way_and_reads_its_url_again(
    db: Database, relay: StartRelay
) -> None:
    first = relay("--ttl=1h")
    eventually(first.is_active)
    (standby := relay()).await_line("standing by")
    first.url_file.write_text(db.url("relay").replace("@", "x@"))
    db.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'relay'")
    eventually(standby.is_active)
    first.await_line("authentication failed")
    first.url_file.write_text(db.url("relay"))
    first.await_line("standing by")
