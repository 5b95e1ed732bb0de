"""Fixtures, which pytest finds once the package is installed."""

from collections.abc import Iterator

import pytest

from . import Client
from .testing import Cluster


@pytest.fixture(scope="session")
def conclave_cluster() -> Iterator[Cluster]:
    """A one-member cluster that all tests share, along with its data."""
    with Cluster() as cluster:
        yield cluster


@pytest.fixture
def conclave_client(conclave_cluster: Cluster) -> Iterator[Client]:
    """A client of `conclave_cluster`, whose locks and claims are released after the test."""
    with conclave_cluster.connect() as client:
        yield client
