"""Jobs and tasks that the Python and TypeScript clients enqueue in a transaction."""

import asyncio
import enum
import inspect
import json
import shutil
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack
from datetime import UTC, datetime
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

import conclave
import conclave.testing
import psycopg
import psycopg_pool
import pytest
import sqlalchemy
from conclave import NewJob
from conclave.postgres import aenqueue, enqueue
from conftest import StartRelay
from manual import example
from psycopg.rows import class_row
from servers import ROOT, TOOLS, Cluster, Database, run
from sqlalchemy import orm
from sqlalchemy.ext import asyncio as sqlalchemy_aio

# These have no types.
asyncpg, psycopg2 = import_module("asyncpg"), import_module("psycopg2")
psycopg2_extras = import_module("psycopg2.extras")

# The tests' servers are throwaway ones, but do not come from `conclave dev`.
drain = partial(conclave.testing.drain, allow_real_cluster=True)
adrain = partial(conclave.testing.adrain, allow_real_cluster=True)

# Placeholders of each driver, quotes, and characters of up to four bytes.
TEXT = "\ufeff%s %(a)s $1 :p0 {} ? ' \" \\ \n é 🙂"
CENTURY = 3_155_760_000
DUE = datetime(2100, 1, 1, 0, 0, 0, 7000, UTC)
Group = enum.Enum("Group", {"FIRST": "first"}, type=str)
JOBS: list[dict[str, Any]] = [
    {},
    {"body": TEXT, "group": TEXT, "key": TEXT, "headers": {TEXT: TEXT, "": ""}},
    {"priority": -(2**31), "attempts": 2**31 - 1, "attempt_timeout": 2.007, "keep_result": CENTURY},
    {"body": "é" * (1 << 19), "key": "é" * 512, "headers": {"a": "x" * 16_338}},
    dict.fromkeys(["group", "key", "batch"])
    | {"after": [], "delay": 0, "replace": False, "keep_key": 0},
    {"due": DUE, "group": Group.FIRST},
    {"delay": 86_400},
    {"body": "first", "key": "kept", "keep_key": 7200},
    {"body": "dropped", "key": "kept"},
    {"body": "replaced", "key": "latest"},
    {"body": "second", "key": "latest", "replace": True},
]
TYPESCRIPT_JOBS = f"""
const text = {json.dumps(TEXT)};
const [century, large] = [{CENTURY}e3, Buffer.from("é".repeat(1 << 19))];
const jobs = [
  {{}},
  {{ body: text, group: text, key: text, headers: {{ [text]: text, "": "", unset: undefined }} }},
  {{ priority: -(2 ** 31), attempts: 2 ** 31 - 1, attemptTimeoutMs: 2007, keepResultMs: century }},
  {{ body: large, key: "é".repeat(512), headers: {{ a: "x".repeat(16338) }} }},
  {{ group: null, key: null, batch: null, after: [], delayMs: 0, replace: false, keepKeyMs: 0 }},
  {{ due: new Date("{DUE.isoformat()}"), group: {{ toJSON: () => "first" }}, headers: null }},
  {{ delayMs: 86_400_000 }},
  {{ body: "first", key: "kept", keepKeyMs: 7_200_000 }},
  {{ body: "dropped", key: "kept" }},
  {{ body: "replaced", key: "latest" }},
  {{ body: "second", key: "latest", replace: true }},
];
"""
TYPESCRIPT = """
import assert from "node:assert/strict";
import { connect, router, Task } from "conclave-client";
import * as testing from "conclave-client/testing";
import pg from "pg";
const drain = (queue, handler, options) =>
  testing.drain(queue, handler, { ...options, allowRealCluster: true });
const pool = new pg.Pool({ connectionString: process.argv[1] });
const client = connect();
const send = new Task("send", { queue: "mail", attempts: 5, parse: ({ to }) => ({ to }) });
PROGRAM
await Promise.all([pool.end(), client.close()]);
"""
Node = Callable[[str], str]


@pytest.fixture(scope="module")
def node_project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Has node-postgres, and the client. esbuild compiles it far faster than tsc."""
    project, source = tmp_path_factory.mktemp("node"), ROOT / "clients/typescript"
    package = project / "app/node_modules/conclave-client"
    (package / "dist/cjs").mkdir(parents=True)
    (project / "node_modules").symlink_to(TOOLS / "node-postgres/node_modules")
    for name in "package.json", "embed.js":
        shutil.copy(source / name, package)
    esbuild = project / "node_modules/.bin/esbuild"
    modules = [it for it in source.glob("src/*.ts") if not it.name.endswith(".d.ts")]
    run(esbuild, *modules, "--target=es2022", f"--outdir={package}/dist")
    run("node", "embed.js", cwd=package)
    return project / "app"


@pytest.fixture
def node(node_project: Path, db: Database, cluster: Cluster) -> Node:
    def run_program(program: str) -> str:
        code = TYPESCRIPT.replace("PROGRAM", program)
        return run("node", "--input-type=module", "-e", code, db.url("owner"), cwd=node_project)

    return run_program


@pytest.fixture
def client(cluster: Cluster) -> Iterator[conclave.Client]:
    with conclave.connect() as client:
        yield client


@pytest.fixture
def shop(db: Database, tmp_path: Path) -> Path:
    """The directory of the guide's application. A second sign-up fails only at its commit."""
    db.sql("CREATE TABLE users (name text UNIQUE INITIALLY DEFERRED)", user="owner")
    (tmp_path / "shop.py").write_text(example("def nightly", "guides/tasks"))
    return tmp_path


def sqlalchemy_url(url: str, driver: str) -> str:
    return url.replace("postgres:", f"postgresql+{driver}:", 1)


async def done(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


async def connections(url: str) -> AsyncIterator[tuple[str, Any, Any]]:
    """The name, a connection and the right function, for each kind of connection."""
    async with AsyncExitStack() as stack:

        def closed_later(connection: Any, close: str = "close") -> Any:
            stack.push_async_callback(lambda: done(getattr(connection, close)()))
            return connection

        blocking = {
            "psycopg": psycopg.connect(url),
            "psycopg, objects": psycopg.connect(url, row_factory=class_row(datetime)),
            "psycopg, raw": psycopg.connect(url, cursor_factory=psycopg.RawCursor),
            "psycopg2": psycopg2.connect(url),
            "psycopg2, lists": psycopg2.connect(url, cursor_factory=psycopg2_extras.DictCursor),
            "psycopg2, dictionaries": psycopg2.connect(
                url, cursor_factory=psycopg2_extras.RealDictCursor
            ),
        }
        awaited: dict[str, Any] = {
            "async psycopg": await psycopg.AsyncConnection.connect(url),
            "async psycopg, raw objects": await psycopg.AsyncConnection.connect(
                url, cursor_factory=psycopg.AsyncRawCursor, row_factory=class_row(datetime)
            ),
        }
        for driver in "psycopg", "psycopg2":
            engine = closed_later(sqlalchemy.create_engine(sqlalchemy_url(url, driver)), "dispose")
            blocking[f"Connection, {driver}"] = engine.connect()
            blocking[f"Session, {driver}"] = orm.Session(engine)
            blocking[f"scoped_session, {driver}"] = orm.scoped_session(orm.sessionmaker(engine))
        for driver in "psycopg", "asyncpg":
            engine = sqlalchemy_aio.create_async_engine(sqlalchemy_url(url, driver))
            sessions = sqlalchemy_aio.async_sessionmaker(closed_later(engine, "dispose"))
            awaited[f"AsyncConnection, {driver}"] = await engine.connect()
            awaited[f"AsyncSession, {driver}"] = sessions()
            scoped = sqlalchemy_aio.async_scoped_session(sessions, asyncio.current_task)
            awaited[f"async_scoped_session, {driver}"] = scoped
        for kinds, call in (blocking, enqueue), (awaited, aenqueue):
            for name, connection in kinds.items():
                yield name, closed_later(connection), call

        pool = closed_later(await asyncpg.create_pool(url, min_size=1))
        connection = await stack.enter_async_context(pool.acquire())
        codec = {"encoder": json.dumps, "decoder": json.loads, "schema": "pg_catalog"}
        await connection.set_type_codec("jsonb", **codec)
        yield "asyncpg", connection, aenqueue


async def begin(connection: Any) -> Any:
    """Returns what can commit. Only asyncpg begins no transaction by itself."""
    if hasattr(connection, "commit"):
        return connection
    await (transaction := connection.transaction()).start()
    return transaction


def test_each_driver_enqueues_in_its_transaction(
    db: Database, cluster: Cluster, relay: StartRelay
) -> None:
    committed = {}

    async def main() -> None:
        async for name, connection, call in connections(db.url("app")):
            for end in "rollback", "commit":
                transaction = await begin(connection)
                with pytest.raises(TypeError, match=r"this connection is (not )?async"):
                    await done({enqueue: aenqueue, aenqueue: enqueue}[call](connection, job(name)))
                committed[name] = await done(call(connection, job(name)))
                await done(getattr(transaction, end)())

    def job(name: str) -> NewJob:
        return NewJob("mail", TEXT, group=name, headers={"text": TEXT})

    relay()
    asyncio.run(main())
    db.await_rows()
    assert cluster.bodies("mail") == [TEXT] * 21
    assert {it["group"]: it["headers"] for it in cluster.jobs("mail")} == {
        name: {"text": TEXT, "outbox-id": str(uuid)} for name, uuid in committed.items()
    }


def test_a_drain_leaves_each_drivers_transaction_as_it_was(db: Database, cluster: Cluster) -> None:
    async def check(queue: conclave.aio.Queue, connection: Any, call: Any) -> None:
        async def drained() -> list[bytes]:
            bodies = []

            async def handle(job: conclave.aio.Job) -> None:
                bodies.append(job.body)

            await adrain(queue, handle, outbox=connection)
            return bodies

        transaction = await begin(connection)
        await done(call(connection, NewJob("mail", "uncommitted")))
        db.enqueue("mail", "committed")
        assert await drained() == [b"uncommitted", b"committed"]
        await done(transaction.rollback())
        assert await drained() == [b"committed"]
        assert db.sql("TABLE conclave.outbox") == []

    async def main() -> None:
        async with conclave.aio.connect() as client:
            async for name, connection, call in connections(db.url("owner")):
                print(name)
                await check(client.queue("mail"), connection, call)

    asyncio.run(main())


def test_a_drain_runs_each_row_once_and_in_its_turn(db: Database, client: conclave.Client) -> None:
    bodies = []

    def handle(job: conclave.Job) -> None:
        bodies.append(job.body)
        connection.rollback()
        if job.body == b"first":
            db.enqueue("mail", "follow-up")

    client.queue("mail").put("tomorrow", delay=86_400)
    db.enqueue("mail", "first")
    with psycopg.connect(db.url("owner")) as connection:
        connection.execute("SELECT 'in a transaction'")
        assert drain(client.queue("mail"), handle, outbox=connection).errors == []
    assert bodies == [b"first", b"follow-up", b"tomorrow"]


def test_pools_are_rejected_and_autocommit_commits(db: Database) -> None:
    url, job = db.url("app"), NewJob("mail", "")

    async def main() -> None:
        pools = [
            asyncpg.create_pool(url),
            psycopg_pool.ConnectionPool(url, open=False),
            psycopg_pool.AsyncConnectionPool(url, open=False),
            sqlalchemy.create_engine(sqlalchemy_url(url, "psycopg")),
            sqlalchemy_aio.create_async_engine(sqlalchemy_url(url, "asyncpg")),
            orm.sessionmaker(),
        ]
        for pool in pools:
            for call in enqueue, aenqueue:
                with pytest.raises(TypeError, match="would use another transaction"):
                    await done(call(pool, job))

    asyncio.run(main())
    with db.connect("app") as connection:
        uuid = enqueue(connection, job)
        assert db.sql("SELECT uuid FROM conclave.outbox") == [uuid]


def test_a_group_waits_unless_it_is_unordered(db: Database, node: Node) -> None:
    job = NewJob("mail", "", group="ann")
    with db.connect("app") as first, db.connect("app") as second, first.transaction():
        enqueue(first, job)
        second.execute("SET lock_timeout = 1")
        with pytest.raises(psycopg.errors.LockNotAvailable):
            enqueue(second, job)
        second.execute("RESET lock_timeout")
        enqueue(second, job, ordered=False)
        node("""
            import { enqueue } from "conclave-client/postgres";
            const [db, job] = [await pool.connect(), { queue: "mail", body: "", group: "ann" }];
            await enqueue(db, job, { ordered: false });
            await db.query("SET lock_timeout = 1");
            await assert.rejects(enqueue(db, job), /lock timeout/);
            await assert.rejects(enqueue(pool, job), /a pool would use another transaction/);
            db.release();
        """)


def new_job(queue: str, body: str = "", **options: Any) -> NewJob:
    return NewJob(queue, body, **options)


def described(cluster: Cluster, queue: str) -> list[Any]:
    """The queue's jobs without what must differ. Their waits are rounded to hours."""
    jobs = []
    for it in cluster.jobs(queue):
        if queue != "put" and it["status"] != "DONE":
            del it["headers"]["outbox-id"]
        hours = round(int(it.get("left_ms", 0)) / 3_600_000)
        jobs.append(it["job"] | {"queue": "", "status": it["status"], "hours": hours})
    return jobs


def test_the_outbox_makes_the_same_jobs_as_a_put(
    db: Database, cluster: Cluster, client: conclave.Client, relay: StartRelay, node: Node
) -> None:
    def enqueue_in_both_languages(prefix: str, typescript_ending: str = "") -> None:
        node(f"""{TYPESCRIPT_JOBS}
            import {{ enqueue }} from "conclave-client/postgres";
            const db = await pool.connect();
            for (const job of jobs) await enqueue(db, {{ queue: "{prefix} ts", body: "", ...job }});
            db.release();
            {typescript_ending}
        """)
        with db.connect("app") as connection:
            for job in JOBS:
                enqueue(connection, new_job(f"{prefix} py", **job))

    for job in JOBS:
        client.put_jobs([new_job("put", **job)])
    enqueue_in_both_languages(
        "drain", "await drain(client.queue('no'), () => {}, { outbox: pool });"
    )
    with db.connect("owner") as connection:
        drain(client.queue("no"), print, outbox=connection)
    enqueue_in_both_languages("relay")
    due = db.sql("SELECT options -> 'at' FROM conclave.outbox WHERE options ->> 'group' = 'first'")
    assert due == [4_102_444_800_007] * 2
    relay()
    db.await_rows()

    queues = ["put", "drain py", "drain ts", "relay py", "relay ts"]
    # A job's `keep_key` shows only once it is done.
    for count in len(JOBS) - 2, 1:
        expected, *others = map(partial(described, cluster), queues)
        assert len(expected) == count
        for actual in others:
            assert [it | {"hours": pytest.approx(it["hours"], abs=1)} for it in actual] == expected
        for queue in queues:
            drain(client.queue(queue), lambda _: None)


def test_a_sqlalchemy_application(
    shop: Path, db: Database, cluster: Cluster, relay: StartRelay
) -> None:
    program = f"""{example("Session(engine)")}
import pytest, sqlalchemy
engine = sqlalchemy.create_engine({sqlalchemy_url(db.url("owner"), "psycopg2")!r})
sign_up(engine, "ann")
with pytest.raises(sqlalchemy.exc.IntegrityError):
    sign_up(engine, "ann")
sign_up(engine, "bob")
"""
    relay()
    run(sys.executable, "-c", program, cwd=shop)
    db.await_rows()
    jobs = cluster.jobs("mail")
    assert [(it["attempts_max"], it["result_kept_ms"]) for it in jobs] == [(5, "3600000")] * 2
    run(sys.executable, "-m", "conclave", "worker", "shop:app", "--drain", cwd=shop)
    results = [cluster.cli(f"queue wait {it['number']}").strip() for it in jobs]
    assert results == ['"sent to ann"', '"sent to bob"']


def test_the_guides_test_under_pytest(shop: Path, db: Database) -> None:
    (shop / "test_shop.py").write_text(f"""{example("Session(engine)")}{example("outbox=")}
import pytest, sqlalchemy
@pytest.fixture
def engine():
    return sqlalchemy.create_engine({sqlalchemy_url(db.url("owner"), "psycopg")!r})
""")
    assert "1 passed" in run(sys.executable, "-m", "pytest", "-pconclave.pytest_plugin", cwd=shop)


def test_a_node_application(
    shop: Path, db: Database, cluster: Cluster, relay: StartRelay, node: Node
) -> None:
    running = relay()
    node(f"""{example("pool.connect()")}
        await signUp(pool, "ann");
        await assert.rejects(signUp(pool, "ann"), /duplicate key/);
    """)
    db.await_rows()
    running.stop()
    assert [it["attempts_max"] for it in cluster.jobs("mail")] == [5]
    # This stands in for Prisma, whose tagged templates also become numbered parameters.
    sent = node(f"""{example("$transaction")}
        const db = await pool.connect();
        const $executeRaw = (parts, ...values) =>
          db.query(parts.reduce((sql, part, index) => `${{sql}}$${{index}}${{part}}`), values);
        const prisma = {{ $transaction: (work) => work({{ $executeRaw }}) }};
        await db.query("BEGIN");
        await signUp(prisma, "bob");
        const handler = router(send.handle(async ({{ to }}) => {{
          console.log(to);
          if (to === "bob") await signUp(prisma, "cat");
        }}));
        assert.deepEqual((await drain(client.queue("mail"), handler, {{ outbox: db }})).errors, []);
        await db.query("ROLLBACK");
        db.release();
    """)
    assert (sent.split(), db.sql("TABLE users")) == (["ann", "bob", "cat"], ["ann"])
