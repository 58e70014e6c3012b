import pickle
import uuid

import pytest

import tercet
from harness.compat.tools.nodes import wait_for


def test_many_keys_are_written_and_read_in_order(client: tercet.Client) -> None:
    prefix = f"test/{uuid.uuid4().hex}"
    entries = {f"{prefix}/{number}": b"%d" % number for number in range(3000)}
    versions = client.cache.put_many(entries)
    assert client.cache.entry(f"{prefix}/7") == (b"7", versions[7])
    assert client.cache.get_many([prefix, *entries]) == [None, *entries.values()]
    assert client.cache.get_many([]) == client.cache.put_many([]) == []
    client.cache.put_many(iter([(f"{prefix}/7", "brief")]), ttl=0.05)
    wait_for("the expiry", lambda: client.cache.get_many([f"{prefix}/7"]) == [None])


def test_a_partial_failure_raises_with_the_result_of_each_item(client: tercet.Client, name: str) -> None:
    with pytest.raises(tercet.BulkError, match="1 of 2 items failed") as raised:
        client.cache.put_many([("", "no key"), (name, "kept")])
    refused, version = pickle.loads(pickle.dumps(raised.value)).results
    assert isinstance(refused, tercet.InvalidArgument) and client.cache.entry(name) == (b"kept", version)
    with pytest.raises(tercet.BulkError) as raised:
        client.cache.get_many([name, ""])
    assert raised.value.results[0] == b"kept"


def test_one_item_is_not_mistaken_for_a_list(client: tercet.Client, name: str) -> None:
    for bulk in client.cache.get_many, client.cache.put_many, client.topic(name).send_many:
        with pytest.raises(TypeError):
            bulk("ab")


def test_many_messages_are_sent_unless_one_is_invalid(client: tercet.Client, name: str) -> None:
    topic = client.topic(name)
    topic.create(partitions=1)
    with pytest.raises(tercet.InvalidArgument, match="at index 1500"):
        topic.send_many([*["valid"] * 1500, tercet.Outgoing("", group="g" * 200)])
    ids = topic.send_many([*["plain"] * 2500, tercet.Outgoing("urgent", priority=0, headers={"a": "b"})])
    assert len(set(ids)) == topic.stats().ready == 2501
    first = topic.pop()
    assert first and (first.id, first.body, first.headers) == (ids[-1], b"urgent", {"a": b"b"})
