"""New partitions get shards, but only once no process of an earlier release runs."""

import psycopg
import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_core.cluster_metadata.identity import USER_AGENT
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.journal._shards import SHARDS_FEATURE, SHARDS_USER_AGENT
from aquifer_core.journal.logs import COORDINATED_FEATURE
from aquifer_core.journal.store import ShardClaim
from aquifer_metadata.adapters.postgres.cluster.older_processes import (
    older_process,
    record_older_processes,
)
from aquifer_metadata.adapters.postgres.engine.change_signal import LISTEN_OF_0_4
from aquifer_metadata.domain.older_processes import OlderProcesses
from aquifer_rpc.client.calls import call_unary
from fixtures.conversion import COORDINATED
from fixtures.metadata.cluster_calls import create, fence, register, snapshot

FEATURES = [COORDINATED_FEATURE, SHARDS_FEATURE]


async def test_a_partition_gets_its_shard_once_and_no_older_process_meets_a_second(
    metadata_channel, metadata_database, metadata_dsn
):
    stub, journal = ClusterMetadataServiceStub(metadata_channel), GrpcJournalStore(metadata_channel)

    def sql(statement):
        with psycopg.connect(metadata_dsn) as connection:
            connection.execute(statement)

    async def add_coordinators(*addresses):
        for address in addresses:
            await journal.claim(address, address, shards=ShardClaim(frozenset(), {}))
        sql("UPDATE coordinator SET seen_at = now() + interval '1 hour'")

    async def shards_of(name):
        [topic] = [each for each in (await snapshot(stub)).snapshot.topics if each.name == name]
        return [each.shard for each in topic.partitions]

    async def created(name):
        await create(stub, name, num_partitions=4, configs=COORDINATED)
        return await shards_of(name)

    await register(stub, 1, features=FEATURES)
    await add_coordinators("a", "b")
    assert await created("pair") == [0] * 4

    await add_coordinators("c")
    await register(stub, 2, features=[COORDINATED_FEATURE])
    assert await created("old-broker") == [0] * 4
    await fence(stub, 2)
    with psycopg.connect(metadata_dsn, autocommit=True) as older:
        older.execute(LISTEN_OF_0_4)
        assert await created("old-metadata") == [0] * 4
        older.execute("SELECT 1")
    callers = OlderProcesses(lambda seen: record_older_processes(metadata_database, seen))
    callers.note("ListTaskPauses", f"{USER_AGENT} grpc-python", "ipv4:192.0.2.1:1")
    await callers.flush()
    assert await created("old-manager") == [0] * 4
    assert await metadata_database.read(older_process) is None  # It knows rewritten segments.
    sql("DELETE FROM older_process")
    callers.note("ListTaskPauses", f"{USER_AGENT} {SHARDS_USER_AGENT} grpc-python", "ipv4:a:1")
    await callers.flush()
    assert len((await journal.describe()).shards) == 1

    assert await created("t") == [1, 2, 1, 2]
    grown = pb.CreatePartitionsRequest(topics=[{"name": "pair", "total_count": 6}])
    await call_unary(stub.CreatePartitions, grown)
    await register(stub, 3, features=FEATURES)
    await fence(stub, 1)
    assert (await shards_of("pair"), await shards_of("t")) == ([0, 0, 0, 0, 1, 2], [1, 2, 1, 2])
    shards = await journal.describe()
    assert all(0 < each.floor <= shards.wal_floor for each in shards.shards[1:])
    with pytest.raises(InvalidConfigurationError, match="several shards; upgrade it"):
        await register(stub, 2, features=[COORDINATED_FEATURE])
    with pytest.raises(InvalidConfigurationError, match="several shards; upgrade it"):
        await journal.claim("older", "older:1")
    assert not any(each.owner for each in (await journal.describe()).shards)
