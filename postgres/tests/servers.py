"""Real processes: PostgreSQL, PgBouncer, Conclave and relays. .ci/postgres gives them a network."""

import itertools
import json
import os
import signal
import subprocess
import time
from base64 import b64decode
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar
from urllib.request import ProxyHandler, build_opener

import psycopg

ROOT = Path(__file__).parents[2]
TOOLS = ROOT / "target/tools"
BINARY = os.environ["CONCLAVE_BINARY"]
SERVER = os.environ.get("SERVER_BINARY", BINARY)
WAIT = 60
PASSWORD = "hunter2"
# PostgreSQL and PgBouncer refuse to run as root.
NOT_ROOT = ["unshare", "--map-user=nobody", "--map-group=nogroup"]
PORTS = itertools.count(10_000)

T = TypeVar("T")
Connection = psycopg.Connection[tuple[Any, ...]]


def eventually(check: Callable[[], T | None]) -> T:
    """Returns the first true result. A server that is down counts as a false one."""
    deadline = time.monotonic() + WAIT
    while time.monotonic() < deadline:
        with suppress(OSError, psycopg.OperationalError):
            if result := check():
                return result
        time.sleep(0.02)
    raise AssertionError("timed out")


def run(*command: str | Path, **options: Any) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=3 * WAIT, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return str(done.stdout)


def fetch(url: str, body: bytes | None = None) -> str:
    with build_opener(ProxyHandler({})).open(url, body, WAIT) as response:
        return str(response.read().decode())


class Process:
    """A program in a process group of its own, which can be started again."""

    def __init__(self, log: Path, *command: str | Path) -> None:
        self._log, self._command = log, command
        self.start()

    def start(self, *flags: str) -> None:
        with self._log.open("a") as log:
            self.child = subprocess.Popen(
                [*self._command, *flags], stdout=log, stderr=log, process_group=0
            )

    def stop(self, how: signal.Signals = signal.SIGKILL) -> int:
        if self.child.poll() is None:
            os.killpg(self.child.pid, how)
        return self.child.wait(WAIT)

    def log(self) -> str:
        return self._log.read_text()

    def await_line(self, *parts: str) -> None:
        eventually(lambda: any(all(it in line for it in parts) for line in self.log().split("\n")))


class Postgres(Process):
    """Has the roles owner, app and relay, and a certificate for localhost."""

    def __init__(self, directory: Path) -> None:
        self.port, self.directory, self.certs = next(PORTS), directory, directory / "certs"
        data = directory / "data"
        run(BINARY, "certs", self.certs, "--hosts=localhost", "--client=relay")
        run(*NOT_ROOT, "initdb", "--no-sync", "--no-locale", "-EUTF8", "-Upostgres", data)
        (data / "pg_hba.conf").write_text(
            "local all,replication all trust\nhost all postgres all trust\n"
            "hostssl certified all all cert\nhost all all all scram-sha-256\n"
        )
        super().__init__(
            directory / "postgres.log",
            *[*NOT_ROOT, "postgres", f"-D{data}", f"-k{directory}", f"-p{self.port}", "-h0.0.0.0"],
            *["--jit=off", "--password_encryption=scram-sha-256", "--ssl=on"],
            f"--ssl_ca_file={self.certs}/ca.pem",
            f"--ssl_cert_file={self.certs}/server.pem",
            f"--ssl_key_file={self.certs}/server-key.pem",
        )
        for role in ["owner", "app", "relay"]:
            Database(self, "postgres").sql(f"CREATE USER {role} PASSWORD '{PASSWORD}'")

    def create(self, options: str = "") -> "Database":
        name = f"shop{next(PORTS)}"
        Database(self, "postgres").sql(f"CREATE DATABASE {name} OWNER owner {options}")
        return Database(self, name)


class Database:
    def __init__(self, server: Postgres, name: str) -> None:
        self.server, self.name = server, name

    def drop(self) -> None:
        Database(self.server, "postgres").sql(f"DROP DATABASE {self.name} (FORCE)")

    def url(self, user: str, port: int = 0) -> str:
        return f"postgres://{user}:{PASSWORD}@localhost:{port or self.server.port}/{self.name}"

    def connect(self, user: str = "postgres") -> Connection:
        url = self.url(user) + "?sslmode=disable&client_encoding=utf8"
        return eventually(lambda: psycopg.connect(url, autocommit=True))

    def sql(self, statement: str, *values: object, user: str = "postgres") -> list[Any]:
        """Returns the first column."""
        with self.connect(user) as connection:
            cursor = connection.execute(statement, values or None)
            return [row[0] for row in cursor] if cursor.description else []

    def enqueue(self, queue: str, *bodies: str, **options: object) -> list[str]:
        statement = "SELECT conclave.enqueue(%s, unnest(%s::text[]), %s)::text"
        return self.sql(statement, queue, list(bodies), json.dumps(options), user="app")

    def await_rows(self, count: int = 0) -> None:
        eventually(lambda: self.sql("SELECT count(*) FROM conclave.outbox") == [count])

    def await_blocked(self, function: str) -> int:
        """The backend that waits for a lock in this function."""
        blocked = "SELECT pid FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query ~ %s"
        return int(eventually(lambda: self.sql(blocked, function))[0])

    def relay_name(self) -> str:
        return f"conclave-relay/{self.sql('SELECT id FROM conclave.installation')[0]}"


class PgBouncer(Process):
    """Requires TLS, and clears a backend's session after each transaction."""

    def __init__(self, postgres: Postgres) -> None:
        self.port, directory = next(PORTS), postgres.directory
        (directory / "users").write_text(f'"app" "{PASSWORD}"\n"relay" "{PASSWORD}"\n')
        (directory / "pgbouncer.ini").write_text(f"""
            [databases]
            * = host=127.0.0.1 port={postgres.port}
            [pgbouncer]
            listen_addr = 127.0.0.1
            listen_port = {self.port}
            unix_socket_dir =
            auth_type = scram-sha-256
            auth_file = {directory}/users
            pool_mode = transaction
            server_reset_query_always = 1
            server_login_retry = 1
            client_tls_sslmode = require
            client_tls_cert_file = {postgres.certs}/server.pem
            client_tls_key_file = {postgres.certs}/server-key.pem
        """)
        super().__init__(
            directory / "pool.log", *NOT_ROOT, "pgbouncer", directory / "pgbouncer.ini"
        )
        self.await_line("process up")


class Cluster:
    def __init__(self, directory: Path, size: int = 1, *flags: str) -> None:
        self.urls = [f"http://127.0.0.1:{next(PORTS)}" for _ in range(size)]
        self.endpoints = ",".join(self.urls)
        peers = {f"m{port}": f"http://127.0.0.1:{port}" for port in itertools.islice(PORTS, size)}
        self.members = [
            Process(
                directory / f"{name}.log",
                *[SERVER, "serve", f"--name={name}", f"--data-dir={directory / name}", *flags],
                *[f"--listen-client-urls={url}", f"--advertise-client-urls={url}"],
                *[f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"],
                "--initial-cluster=" + ",".join(map("=".join, peers.items())),
            )
            for url, (name, peer) in zip(self.urls, peers.items(), strict=True)
        ]
        eventually(lambda: all(fetch(f"{it}/readyz") for it in self.urls))

    def stop(self) -> None:
        for member in self.members:
            member.stop()

    def cli(self, line: str, stdin: str = "") -> str:
        return run(BINARY, f"--endpoints={self.endpoints}", *line.split(), input=stdin)

    def leader(self) -> Process | None:
        for url, member in zip(self.urls, self.members, strict=True):
            if "\nconclave_is_leader 1" in fetch(f"{url}/metrics"):
                return member
        return None

    def jobs(self, queue: str) -> list[Any]:
        """In the order in which they were put."""
        jobs: list[Any] = []
        while True:
            request = {"queue": queue, "which": "ALL", "after": jobs[-1]["number"] if jobs else 0}
            page = json.loads(fetch(f"{self.urls[0]}/v1/queue/show", json.dumps(request).encode()))
            if not page["jobs"]:
                return jobs
            jobs += [it | it["job"] for it in page["jobs"]]

    def bodies(self, queue: str) -> list[str]:
        return [b64decode(it["body"]).decode() for it in self.jobs(queue)]


class Relay(Process):
    def __init__(self, directory: Path, url: str, *flags: str) -> None:
        self._port = next(PORTS)
        self.url_file = directory / f"relay-{self._port}.url"
        self.url_file.write_text(url)
        super().__init__(
            self.url_file.with_suffix(".log"),
            *[BINARY, "postgres", "relay", f"--url-file={self.url_file}", *flags],
            f"--listen-metrics=127.0.0.1:{self._port}",
        )

    def metrics(self) -> str:
        return fetch(f"http://127.0.0.1:{self._port}/metrics")

    def is_active(self) -> bool:
        return "\nconclave_relay_active 1" in self.metrics()
