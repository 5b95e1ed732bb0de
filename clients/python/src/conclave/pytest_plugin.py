"""Fixtures, which pytest finds once the package is installed."""

import os
from collections.abc import Iterator

import pytest

from . import Client
from ._app_links import reread_environment
from .testing import Cluster


@pytest.fixture(scope="session")
def conclave_cluster() -> Iterator[Cluster]:
    """A one-member cluster that all tests share, along with its data."""
    with Cluster() as cluster:
        yield cluster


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
    for name in list(os.environ):
        if name.startswith("CONCLAVE_") and name != "CONCLAVE_BINARY":
            monkeypatch.delenv(name)
    for name, value in conclave_cluster.environment.items():
        monkeypatch.setenv(name, value)
    reread_environment()
    yield dict(conclave_cluster.environment)
    reread_environment()
