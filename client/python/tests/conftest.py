import contextlib
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import DEADLINE, PATIENT, asyncio_clients

import tercet
from harness.compat.tools.nodes import build


@pytest.fixture(scope="session")
def cluster():
    """Three nodes with two shards."""
    with build() as cluster:
        cluster.cluster(3, PATIENT)
        yield cluster


@pytest.fixture(params=["blocking", "asyncio"])
def new_client(request):
    """A constructor of clients, which are closed after the test. The test runs once with each API."""
    with contextlib.ExitStack() as stack:
        create = tercet.Client if request.param == "blocking" else stack.enter_context(asyncio_clients())

        def new_client(*servers, **settings):
            client = create(*servers, **{"deadline": DEADLINE} | settings)
            stack.callback(client.close)
            return client

        yield new_client


@pytest.fixture
def client(new_client, cluster):
    return new_client(cluster.servers)


@pytest.fixture
def other(cluster):
    """A blocking client with a session of its own."""
    with tercet.Client(cluster.servers, deadline=DEADLINE) as client:
        yield client


@pytest.fixture
def name():
    """A name that no other test uses. Names that extend it share its hash tag."""
    return f"test/{{{uuid.uuid4().hex}}}"


@pytest.fixture
def threads():
    with ThreadPoolExecutor(16) as pool:
        yield pool
