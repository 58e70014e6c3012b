import uuid

import pytest

from harness.redis.cluster import running


@pytest.fixture(scope="session")
def cluster():
    with running(2) as cluster:
        yield cluster


@pytest.fixture
def prefix():
    return f"celery/{uuid.uuid4().hex}"


@pytest.fixture
def url(cluster, prefix):
    return f"tercet://{','.join(cluster.build.servers)}/{prefix}"
