"""Which reports of `ConversionService` count, and what the journal gets from them."""

from dataclasses import replace

import pytest
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_broker.cluster.conversion_client import ConversionClient, Progress
from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_client import ClusterMetadataClient, ConfigResource
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_core.cluster_metadata.topology import (
    CONVERSION_FEATURE,
    COORDINATED_FEATURE,
    IsrChange,
)
from aquifer_core.config.conversion import Phase, Wait, conversion_of
from aquifer_core.config.topic import is_coordinated
from aquifer_core.errors import InvalidRequestError
from aquifer_core.ids import KafkaUuid
from aquifer_core.journal.entries import Bounds
from aquifer_core.journal.logs import log_key
from aquifer_core.journal.store import StoredLog
from aquifer_metadata.adapters.postgres.conversion.store import SqlConversionStore
from aquifer_metadata.domain.conversion import phases
from fixtures.conversion import COORDINATED, hold_phase
from fixtures.metadata.cluster_calls import create, fence, register, snapshot
from fixtures.polling import eventually


async def test_only_the_present_leader_seeds_the_journal(
    metadata_server, metadata_channel, monkeypatch
):
    monkeypatch.setattr(phases, "limit_ms", lambda _: 600_000)
    stub, journal = ClusterMetadataServiceStub(metadata_channel), GrpcJournalStore(metadata_channel)

    async def topic():
        """Also stands in for a coordinator's renewal of its lease."""
        await journal.claim("owner", "127.0.0.1:1")
        return (await snapshot(stub)).snapshot.topics[0]

    async def until(phase):
        async def reached():
            conversion = conversion_of((await topic()).configs)
            return conversion.phase is phase and conversion

        return await eventually(reached)

    for broker_id in (1, 2):
        await register(
            stub, broker_id, features=["replication", COORDINATED_FEATURE, CONVERSION_FEATURE]
        )
    await create(stub, "t", replication_factor=2)
    made = await topic()
    key, (first, second) = log_key(KafkaUuid.parse(made.topic_id), 0), made.partitions[0].replicas
    async with ClusterMetadataClient.connect(f"127.0.0.1:{metadata_server.port}") as client:
        await client.alter_configs(ConfigResource.TOPIC, "t", COORDINATED)

    async def report(broker_id, progress):
        await ConversionClient(metadata_channel, broker_id).report([progress])

    def done(conversion, leader_epoch, end_offset):
        # More producers than fit one message.
        log = StoredLog(
            key, Bounds(leader_epoch, 2, end_offset, 0), end_offset, bytes(range(256)) * 20_000
        )
        return Progress(
            key=key,
            conversion=conversion,
            leader_epoch=leader_epoch,
            waits_for=Wait.NOTHING,
            tiered_offset=end_offset,
            target_offset=end_offset,
            log=log,
        )

    tiering = await until(Phase.TIERING)
    await report(first, replace(done(tiering, 0, 5), log=None))
    sealed = await until(Phase.SEALED)
    with pytest.raises(InvalidRequestError, match="send its log"):
        await report(first, replace(done(sealed, 0, 6), log=None))
    with hold_phase(Phase.SEALED):
        await report(first, done(sealed, 0, 6))
        await fence(stub, first)
        await report(second, final := done(sealed, 1, 9))
        await report(first, done(sealed, 0, 7))
        await report(first, done(sealed, 1, 7))
        await report(second, done(tiering, 1, 8))

    async def is_converted():
        return is_coordinated((await topic()).configs)

    await eventually(is_converted)
    assert await journal.logs(0, [key]) == [final.log]
    [home] = (await topic()).partitions
    assert (list(home.replicas), home.leader, home.leader_epoch) == ([second], second, 2)

    # The former leader must not learn its new epoch before it learns of the conversion.
    change = IsrChange(
        topic_id=KafkaUuid.parse(made.topic_id),
        partition=0,
        broker_id=second,
        leader_epoch=1,
        partition_epoch=1,
        isr=(second,),
    )
    [result] = await GrpcClusterMetadata(metadata_channel).change_isrs([change])
    assert result.partition is None


async def test_a_leader_without_its_whole_log_is_remembered_after_it(
    metadata_server, metadata_channel, metadata_database
):
    """It stays a replica, and would lack those records if a cancellation deleted the segments."""
    stub = ClusterMetadataServiceStub(metadata_channel)
    for broker_id in (1, 2):
        await register(
            stub, broker_id, features=["replication", COORDINATED_FEATURE, CONVERSION_FEATURE]
        )
    await create(stub, "t", replication_factor=2)
    await GrpcJournalStore(metadata_channel).claim("owner", "127.0.0.1:1")

    async def is_whole_after_report(has_whole_log):
        store = SqlConversionStore(metadata_database)
        [now] = await store.situations()
        [partition] = now.topic.partitions
        progress = Progress(
            key=log_key(now.topic.topic_id, 0),
            conversion=now.conversion,
            leader_epoch=partition.leader_epoch,
            waits_for=Wait.NOTHING,
            tiered_offset=0,
            target_offset=0,
            has_whole_log=has_whole_log,
        )
        await ConversionClient(metadata_channel, partition.leader).report([progress])
        [now] = await store.situations()
        assert now.report_of(partition)
        return now.has_whole_log(partition)

    with hold_phase(Phase.WAITING):
        async with ClusterMetadataClient.connect(f"127.0.0.1:{metadata_server.port}") as client:
            await client.alter_configs(ConfigResource.TOPIC, "t", COORDINATED)
        assert await is_whole_after_report(True)
        assert not await is_whole_after_report(False)
        await fence(stub, (await snapshot(stub)).snapshot.topics[0].partitions[0].leader)
        assert not await is_whole_after_report(True)
