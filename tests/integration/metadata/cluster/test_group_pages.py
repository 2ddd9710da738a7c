"""Groups, offsets and transactions that are larger than a gRPC message or near an index's limit."""

import base64
import hashlib
from dataclasses import replace

import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_broker.transactions import transitions
from aquifer_core.bounds.coordination import (
    GROUP_ID,
    TRANSACTIONAL_AND_GROUP_ID,
    TRANSACTIONAL_ID,
    stored_id_bytes,
)
from aquifer_core.cluster_metadata.groups import DeliveryRange, ShareState, StoredGroup
from aquifer_core.cluster_metadata.topology import GroupOffset
from aquifer_core.cluster_metadata.transactions import ProducerIdentity, Transaction
from aquifer_core.errors import InvalidRequestError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_metadata.adapters.postgres.client_text import ClientText
from aquifer_metadata.adapters.postgres.coordination import pending_offsets
from aquifer_rpc import group_pages
from aquifer_rpc.channel import connect
from fixtures.broker.cluster_steps import coordinated_by, create, register

pytestmark = pytest.mark.wide

PRODUCER = ProducerIdentity(1, 0)


@pytest.fixture
async def channel(metadata_server):
    async with connect(f"127.0.0.1:{metadata_server.port}") as opened:
        yield opened


@pytest.fixture
def metadata(channel):
    return GrpcClusterMetadata(channel)


@pytest.fixture
async def coordination(metadata):
    return coordinated_by(1, await register(metadata, 1))


def noise(length, seed=b""):
    return base64.b64encode(hashlib.shake_128(seed).digest(length), b"-_").decode()[:length]


def ongoing(key, partitions=()):
    empty = Transaction(transactional_id=key, producer=PRODUCER, timeout_ms=1)
    return transitions.add(empty, partitions, offsets=True, cluster_version=1, now_ms=1)


@pytest.mark.parametrize("name", ["plain", "é", "a\0é", "\x01aquifer-hex:00"])
def test_the_limit_counts_an_id_as_it_is_stored(name):
    assert stored_id_bytes(name) == len(ClientText().process_bind_param(name, None).encode())


async def test_the_longest_incompressible_ids_fit_every_index(metadata, coordination):
    group, offset = noise(GROUP_ID.most), GroupOffset(topic=noise(249, b"t"), partition=0, offset=1)
    await create(metadata, (1,), name=offset.topic)
    await metadata.commit_offsets(group, [offset], coordination)
    await metadata.group_states.put(group, StoredGroup(1, "{}"), 0, coordination)
    share = ShareState(topic_id=KafkaUuid.random(), partition=0, start_offset=0)
    await metadata.group_states.reset_shares(group, [share], coordination)
    for length in range(TRANSACTIONAL_ID.most - 3, TRANSACTIONAL_ID.most + 1):
        key, shorter = noise(length, b"k"), group[: TRANSACTIONAL_AND_GROUP_ID.most - length]
        await metadata.transactions.put(ongoing(key))
        assert await metadata.transactions.stage_offsets(
            key, PRODUCER, shorter, [offset], coordination
        )


async def test_offsets_beyond_a_message_are_read_and_deleted(metadata, coordination):
    offsets = [
        GroupOffset(topic="t" * 249, partition=n, offset=n, metadata="m" * 4_096)
        for n in range(1_200)
    ]
    for half in (offsets[:600], offsets[600:]):
        await metadata.commit_offsets("g", half, coordination)
    named = [("t" * 249, n) for n in range(17_000)]
    assert await metadata.fetch_offsets("g", None) == offsets
    assert await metadata.fetch_offsets("g", named) == offsets
    await metadata.delete_offsets("g", named[:0:-1], coordination)
    assert await metadata.fetch_offsets("g", None) == offsets[:1]


async def test_lists_come_in_pages_unless_a_client_predates_them(
    metadata, coordination, channel, monkeypatch
):
    monkeypatch.setattr(group_pages, "_PAGE_BYTES", 20)
    groups = {"a", "B", "b\0", "é", "a b", "z" * 30}
    await create(metadata, (1,), name="t")
    offsets = [GroupOffset(topic="t", partition=n, offset=1) for n in range(5)]
    for group in groups:
        await metadata.commit_offsets(group, offsets, coordination)
        await metadata.group_states.put(group, StoredGroup(1, "{}"), 0, coordination)
    await metadata.transactions.put(ongoing("x"))
    await metadata.transactions.stage_offsets("x", PRODUCER, "a", offsets, coordination)
    assert sorted(await metadata.list_groups()) == sorted(groups)
    assert sorted(await metadata.group_states.group_ids()) == sorted(groups)
    assert await metadata.transactions.pending_offsets("a") == {("t", n) for n in range(5)}
    stub = ClusterMetadataServiceStub(channel)
    assert set((await stub.ListGroups(pb.ListGroupsRequest())).group_ids) == groups
    assert len((await stub.FetchOffsets(pb.FetchOffsetsRequest(group_id="a"))).offsets) == 5


async def test_share_state_comes_in_pages(metadata, coordination, monkeypatch):
    monkeypatch.setattr(group_pages, "_PAGE_BYTES", 100)
    ranges = (DeliveryRange(0, 1, 1, complete=False),)
    states = [
        ShareState(
            topic_id=KafkaUuid(bytes([byte]) * 16), partition=n, start_offset=0, ranges=ranges
        )
        for byte in (1, 200)
        for n in range(3)
    ]
    await metadata.group_states.reset_shares("g", states, coordination)
    assert await metadata.group_states.shares("g") == states


async def test_the_largest_transactions_are_stored_and_listed(metadata):
    topic_id = KafkaUuid.random()
    partitions = [TopicIdPartition(topic_id, "t" * 249, n) for n in range(7_786)]
    with pytest.raises(InvalidRequestError, match="partition list"):
        ongoing("a", partitions)
    most_ended = bytes(33 * 55_000)
    for key in "ab":
        await metadata.transactions.put(
            replace(ongoing(key, partitions[1:]), last_ended=most_ended)
        )
    listed = [
        each async for page in metadata.transactions.scan(unfinished_only=True) for each in page
    ]
    assert [len(each.partitions) for each in listed] == [7_785] * 2


async def test_offsets_past_a_transactions_limit_are_not_staged(
    metadata, coordination, monkeypatch
):
    bound = replace(pending_offsets.TRANSACTION_OFFSETS, most=3)
    monkeypatch.setattr(pending_offsets, "TRANSACTION_OFFSETS", bound)
    await create(metadata, (1,), name="t")
    log, offsets = (
        metadata.transactions,
        [GroupOffset(topic="t", partition=n, offset=1) for n in (0, 1)],
    )
    await log.put(ongoing("x\0"))
    assert await log.stage_offsets("x\0", PRODUCER, "a", offsets, coordination)
    with pytest.raises(InvalidRequestError, match="Offsets pending"):
        await log.stage_offsets("x\0", PRODUCER, "b", offsets, coordination)
    assert await log.pending_offsets("b") == set()
