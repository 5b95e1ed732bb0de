"""Fixtures, which pytest finds once the package is installed."""

from collections.abc import Iterator

import pytest

from . import Client
from ._app_links import reread_environment
from ._engine import close_matching
from ._test_clusters import are_among
from .testing import Cluster, _client_variables


@pytest.fixture(scope="session")
def conclave_cluster() -> Iterator[Cluster]:
    """A one-member cluster that all tests share, along with its data."""
    with Cluster() as cluster:
        yield cluster
        _close_clients(cluster)


@pytest.fixture
def conclave_client(conclave_cluster: Cluster) -> Iterator[Client]:
    """A client of `conclave_cluster`, whose locks and claims are released after the test."""
    with pytest.MonkeyPatch.context() as patch:
        # No option overrides this variable.
        patch.delenv("CONCLAVE_NAMESPACE", raising=False)
        client = conclave_cluster.connect()
    with client:
        yield client


@pytest.fixture
def conclave_environment(
    conclave_cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> Iterator[dict[str, str]]:
    """Points `conclave.connect()` and subprocesses at `conclave_cluster` during the test.

    Returns the variables that it sets. It unsets all other `CONCLAVE_` variables, except for
    `CONCLAVE_BINARY`. Apps of `conclave.tasks` and Django's backend reconnect, unless they name
    endpoints. Any other client that was created earlier keeps its endpoints.
    """
    _point_at(conclave_cluster, monkeypatch)
    yield dict(conclave_cluster.environment)
    reread_environment()


@pytest.fixture
def conclave_fresh_cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """An empty one-member cluster for this test alone.

    The environment leads to it, as `conclave_environment` does to the shared one.
    """
    with Cluster() as cluster:
        _point_at(cluster, monkeypatch)
        yield cluster
        reread_environment()
        _close_clients(cluster)


@pytest.fixture
def conclave_fresh_client(conclave_fresh_cluster: Cluster) -> Iterator[Client]:
    """A client of `conclave_fresh_cluster`."""
    with conclave_fresh_cluster.connect() as client:
        yield client


def _close_clients(cluster: Cluster) -> None:
    """The thread of a worker that a failed test has left would keep pytest from exiting."""
    close_matching(lambda settings: are_among(settings.urls, cluster.endpoints))


def _point_at(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    # Through the test's own `monkeypatch`, so that its changes are undone in order with these.
    for name in _client_variables():
        monkeypatch.delenv(name)
    for name, value in cluster.environment.items():
        monkeypatch.setenv(name, value)
    reread_environment()
