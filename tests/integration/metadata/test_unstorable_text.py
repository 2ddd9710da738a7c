"""Text that PostgreSQL cannot store (NUL, oversized keys) is an invalid request, not a service failure."""

import random

import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.errors import InvalidRequestError
from aquifer_rpc.client.calls import call_unary
from fixtures.metadata.cluster_calls import Stub, create, register

NUL = "a\0b"
LONG = random.Random(1).randbytes(10_000).hex()


UNSTORABLE = [
    (
        "CommitOffsets",
        pb.CommitOffsetsRequest(group_id=LONG, offsets=[pb.GroupOffset(topic="t")]),
    ),
    ("DeleteTopics", pb.DeleteTopicsRequest(names=[NUL])),
]


async def test_unstorable_text_is_an_invalid_request(cluster_stub: Stub) -> None:
    for rpc, request in UNSTORABLE:
        with pytest.raises(InvalidRequestError):
            await call_unary(getattr(cluster_stub, rpc), request)
    await register(cluster_stub, 1)
    assert not (await create(cluster_stub, "t")).error_reason


@pytest.mark.parametrize("text", [NUL, "\x01aquifer-hex:00"])
async def test_group_id_and_offset_metadata_round_trip(cluster_stub, text):
    offsets = [pb.GroupOffset(topic="t", offset=7, metadata=text)]
    await call_unary(
        cluster_stub.CommitOffsets, pb.CommitOffsetsRequest(group_id=text, offsets=offsets)
    )
    found = await call_unary(cluster_stub.FetchOffsets, pb.FetchOffsetsRequest(group_id=text))
    assert [(each.offset, each.metadata) for each in found.offsets] == [(7, text)]
