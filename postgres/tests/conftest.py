import shutil
import signal
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from manual import install
from servers import PASSWORD, Cluster, Database, PgBouncer, Postgres, Relay

StartRelay = Callable[..., Relay]


@pytest.fixture(scope="session")
def postgres(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Postgres]:
    server = Postgres(tmp_path_factory.mktemp("postgres"))
    yield server
    server.stop(signal.SIGQUIT)


@pytest.fixture(scope="session")
def pgbouncer(postgres: Postgres) -> Iterator[PgBouncer]:
    pool = PgBouncer(postgres)
    yield pool
    pool.stop()


@pytest.fixture
def db(postgres: Postgres) -> Iterator[Database]:
    yield (db := install(postgres.create()))
    db.drop()


@pytest.fixture
def cluster(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Cluster]:
    """Its optional parameter has the size and the flags."""
    (directory := tmp_path / "cluster").mkdir()
    cluster = Cluster(directory, *getattr(request, "param", []))
    monkeypatch.setenv("CONCLAVE_ENDPOINTS", cluster.endpoints)
    yield cluster
    cluster.stop()
    shutil.rmtree(directory)


@pytest.fixture
def relay(db: Database, cluster: Cluster, tmp_path: Path) -> Iterator[StartRelay]:
    """Starts relays, by default as a user who owns no table. None may log the password."""
    started: list[Relay] = []

    def start(*flags: str, url: str = db.url("relay")) -> Relay:
        started.append(Relay(tmp_path, url, *flags))
        return started[-1]

    yield start
    for it in started:
        it.stop()
        print(it.log())
    assert not any(PASSWORD in it.log() or "panicked" in it.log() for it in started)
