"""New partitions get shards."""

import psycopg
import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.ids import KafkaUuid
from aquifer_core.journal.logs import COORDINATED_FEATURE
from aquifer_core.journal.store import ShardClaim
from aquifer_core.state import RemotePartitionDeleteState
from aquifer_metadata.adapters.postgres.journal.release import release_logs
from aquifer_rpc.client.calls import call_unary
from fixtures.conversion import COORDINATED
from fixtures.metadata.cluster_calls import create, fence, register, snapshot

FEATURES = [COORDINATED_FEATURE]
STARTED = RemotePartitionDeleteState.DELETE_PARTITION_STARTED
TOPIC_ID = str(KafkaUuid.random())


def execute(dsn, statement):
    with psycopg.connect(dsn) as connection:
        connection.execute(statement)


async def add_coordinators(journal, dsn, *addresses):
    for address in addresses:
        await journal.claim(address, address, shards=ShardClaim(frozenset(), {}))
    execute(dsn, "UPDATE coordinator SET seen_at = now() + interval '1 hour'")


async def shards_of(stub, name):
    [topic] = [each for each in (await snapshot(stub)).snapshot.topics if each.name == name]
    return [each.shard for each in topic.partitions]


async def created(stub, name):
    await create(stub, name, num_partitions=4, configs=COORDINATED)
    return await shards_of(stub, name)


async def test_a_coordinator_that_was_replaced_brings_no_shard(metadata_channel, metadata_dsn):
    stub, journal = ClusterMetadataServiceStub(metadata_channel), GrpcJournalStore(metadata_channel)
    await register(stub, 1, features=FEATURES)
    await add_coordinators(journal, metadata_dsn, "old", "standby", "new")

    await journal.claim("old", "old", shards=ShardClaim(frozenset(), {}, is_last=True))

    assert (await journal.describe()).candidates.keys() == {"standby", "new"}
    assert await created(stub, "t") == [0] * 4


async def test_a_partition_gets_its_shard_once(metadata_channel, metadata_dsn):
    stub, journal = ClusterMetadataServiceStub(metadata_channel), GrpcJournalStore(metadata_channel)

    await register(stub, 1, features=FEATURES)
    await add_coordinators(journal, metadata_dsn, "a", "b")
    assert await created(stub, "pair") == [0] * 4

    await add_coordinators(journal, metadata_dsn, "c")
    assert len((await journal.describe()).shards) == 1

    assert await created(stub, "t") == [1, 2, 1, 2]
    grown = pb.CreatePartitionsRequest(topics=[{"name": "pair", "total_count": 6}])
    await call_unary(stub.CreatePartitions, grown)
    await register(stub, 3, features=FEATURES)
    await fence(stub, 1)
    assert (await shards_of(stub, "pair"), await shards_of(stub, "t")) == (
        [0, 0, 0, 0, 1, 2],
        [1, 2, 1, 2],
    )
    shards = await journal.describe()
    assert all(0 < each.floor <= shards.wal_floor for each in shards.shards[1:])
    with pytest.raises(InvalidConfigurationError, match="which shards it wants"):
        await journal.claim("all", "all:1")
    assert not any(each.owner for each in (await journal.describe()).shards)


@pytest.mark.parametrize("is_released", [False, True])
async def test_a_deleted_topic_returns_to_its_shards_or_not_at_all(
    metadata_channel, metadata_database, metadata_dsn, is_released
):
    """A rebuild takes a log's floor from the shard that the manifest names, however old that is."""
    stub, journal = ClusterMetadataServiceStub(metadata_channel), GrpcJournalStore(metadata_channel)
    await register(stub, 1, features=FEATURES)
    made = await create(stub, "t", num_partitions=4, configs=COORDINATED, topic_id=TOPIC_ID)
    assert (made.error_reason, await shards_of(stub, "t")) == ("", [0] * 4)
    await call_unary(stub.DeleteTopics, pb.DeleteTopicsRequest(names=["t"]))
    await add_coordinators(journal, metadata_dsn, "a", "b", "c")
    if is_released:
        execute(metadata_dsn, f"UPDATE remote_log_partition SET delete_state = {STARTED:d}")
    await release_logs(metadata_database)

    again = await create(stub, "t", num_partitions=4, configs=COORDINATED, topic_id=TOPIC_ID)

    if is_released:
        assert again.error_reason == "INVALID_PARTITION_TRANSITION"
    else:
        assert await shards_of(stub, "t") == [0] * 4
        assert set(await created(stub, "other")) == {1, 2}
