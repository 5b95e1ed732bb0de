import uuid
from collections.abc import Iterator

import pytest

from conclave import Client
from conclave.testing import Cluster


@pytest.fixture
def client(conclave_client: Client) -> Client:
    return conclave_client


@pytest.fixture
def cluster(conclave_cluster: Cluster) -> Cluster:
    return conclave_cluster


@pytest.fixture
def other(cluster: Cluster) -> Iterator[Client]:
    with cluster.connect() as client:
        yield client


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex
