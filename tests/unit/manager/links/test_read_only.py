"""A link can send nothing that changes its source."""

import pytest
from aquifer_client.kafka.brokers import UnreachableError
from aquifer_manager.adapters.links.source import Login, Source
from fixtures.closed_port import CLOSED_ADDRESS
from kio.schema.index import api_key_map

HOST, _, PORT = CLOSED_ADDRESS.rpartition(":")
NOBODY = (HOST, int(PORT))


async def is_sent(request, **fields):
    """A request that passes the guard fails later, because nothing listens at the address."""
    source = Source(Login({}), [NOBODY], "source", 60)
    with pytest.raises((AssertionError, UnreachableError)) as raised:
        await source.ask(NOBODY, request, **fields)
    await source.close()
    return raised.type is UnreachableError


async def test_of_all_of_kafkas_requests_only_reading_ones_are_sent():
    sent = {request for request in api_key_map.values() if await is_sent(request)}

    others = {request for request in sent if not {"describe", "list"} & set(request.split("_"))}
    assert others == {"fetch", "offset_fetch", "offset_for_leader_epoch"}


async def test_metadata_is_sent_only_if_it_creates_no_topic():
    assert await is_sent("metadata", topics=None, allow_auto_topic_creation=False)
    assert not await is_sent("metadata", topics=None, allow_auto_topic_creation=True)
    assert not await is_sent("metadata", topics=None)
