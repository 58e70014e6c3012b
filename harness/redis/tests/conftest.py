import contextlib

import pytest

from harness.redis.cluster import running
from harness.redis.tests.support import SHARDS, Raw, connect


@pytest.fixture(scope="session")
def shared_cluster():
    with running(SHARDS) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def secure_cluster():
    with running(SHARDS, secure=True, layout="single") as cluster:
        yield cluster
        cluster.check_alive()


@pytest.fixture
def cluster(shared_cluster):
    """Three nodes with three shards and empty databases. No node may end during the test."""
    with connect(shared_cluster.nodes[0]) as client:
        client.flushall()
    yield shared_cluster
    shared_cluster.check_alive()


@pytest.fixture
def clients(cluster):
    """A redis-py client of each node."""
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(connect(node)) for node in cluster.nodes]


@pytest.fixture
def client(clients):
    return clients[0]


@pytest.fixture
def raw(cluster):
    """A plain connection to the same node as `client`."""
    with Raw(cluster.nodes[0]) as connection:
        yield connection
