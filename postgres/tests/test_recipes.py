"""The manual's recipes for other databases, each run twice on SQLite and on PostgreSQL."""

import re
import sqlite3
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import conclave
import pytest
from manual import example
from servers import Cluster, Database, Postgres

Connect = Callable[[], Any]


class Ported:
    """PostgreSQL with the interface of sqlite3. Only placeholders and AUTOINCREMENT differ."""

    def __init__(self, db: Database) -> None:
        self._connection = db.connect("owner")
        self.close = self._connection.close

    def executescript(self, script: str) -> None:
        self._connection.execute(script.replace("AUTOINCREMENT", "GENERATED ALWAYS AS IDENTITY"))

    def execute(self, statement: str, values: Any = None) -> Any:
        statement = re.sub(r":(\w+)", r"%(\1)s", statement).replace("?", "%s")
        cursor = self._connection.execute(statement, values)
        rows = cursor.fetchall() if cursor.description else []
        return SimpleNamespace(rowcount=cursor.rowcount, fetchall=lambda: rows)

    def __enter__(self) -> None:
        self.execute("BEGIN")

    def __exit__(self, failure: object, *_: object) -> None:
        self.execute("ROLLBACK" if failure else "COMMIT")


@pytest.fixture(params=["sqlite", "postgres"])
def connect(request: pytest.FixtureRequest, postgres: Postgres, tmp_path: Path) -> Connect:
    if request.param == "sqlite":
        return lambda: sqlite3.connect(tmp_path / "shop.db", timeout=60)
    db = postgres.create()
    return lambda: Ported(db)


def load(code: str, **names: Any) -> Any:
    exec(re.sub(r"sqlite3.connect\(.*?\)", "connect()", code), names)
    return SimpleNamespace(**names)


def test_the_outbox(connect: Connect, cluster: Cluster) -> None:
    code = example("def relay", "guides/ordering").replace("take()", "take(wait=10)")
    with conclave.connect() as client:
        load(code, connect=connect, client=client)
        load(code, connect=connect, client=client).db.executescript("DROP TABLE outbox")
        recipe = load(code, connect=connect, client=client)
        # The row is still there after its put, as after a crash.
        recipe.book("bob", 5)
        recipe.db.executescript("CREATE TABLE saved AS SELECT uuid, account, body FROM outbox")
        recipe.relay()
        recipe.db.executescript("INSERT INTO outbox (uuid, account, body) SELECT * FROM saved")
        recipe.relay()
    assert cluster.bodies("statements").count("bob +5") == 1


def test_the_fence(connect: Connect) -> None:
    statements = example("UPDATE deployments", "guides/locks").split(";")[:-1]

    def increment(token: int, after_read: Callable[[], object] = lambda: None) -> bool:
        values = {"token": token}
        with closing(connect()) as db:
            for statement in statements:
                cursor = db.execute(statement, values)
                if cursor.rowcount == 0:
                    return False
                if rows := cursor.fetchall():
                    values["version"] = rows[0][0] + 1
                    after_read()
        return True

    def race(new: int, stale: int) -> None:
        """The stale holder tries between the new one's read and write."""
        with ThreadPoolExecutor() as pool:
            assert increment(stale)
            late = []

            def interrupt() -> None:
                late.append(pool.submit(increment, stale))
                wait(late, timeout=0.3)

            assert increment(new, interrupt) and not late[0].result()

    with closing(connect()) as db:
        db.executescript("""
            CREATE TABLE deployments (service TEXT, version INT, token BIGINT NOT NULL DEFAULT 0);
            INSERT INTO deployments (service, version) VALUES ('shop', 100);
        """)
        race(23, 17)
        race(2**62, 23)
        assert db.execute("SELECT version FROM deployments").fetchall() == [(104,)]


def test_the_tutorials_fence(connect: Connect) -> None:
    for token in [23, 2**62]:
        ledger = load(example("# ledger.py", "tutorial"), connect=connect)
        new, stale = (SimpleNamespace(name="payout/ann", token=it) for it in (token, token - 1))
        [(credit,)] = ledger.execute("SELECT sum(amount) FROM entries", lock=new)
        with pytest.raises(SystemExit, match="stale"):
            ledger.book("late", "ann", -50, stale)
        ledger.book(f"payout-{token}", "ann", -credit, new)
        assert ledger.execute("SELECT sum(amount) FROM entries") == [(0,)]
