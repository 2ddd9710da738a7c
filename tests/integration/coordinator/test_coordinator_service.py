"""The coordinator through gRPC, on PostgreSQL and a store."""

import asyncio
import os
import sys

import pytest
from aquifer.coordinator.v1 import batch_coordinator_service_pb2 as pb
from aquifer.coordinator.v1.batch_coordinator_service_pb2_grpc import BatchCoordinatorServiceStub
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer.metadata.v1.database_service_pb2 import DescribeDatabaseRequest
from aquifer.metadata.v1.database_service_pb2_grpc import DatabaseServiceStub
from aquifer.metadata.v1.wal_metadata_service_pb2 import DescribeCoordinatorsRequest
from aquifer.metadata.v1.wal_metadata_service_pb2_grpc import WalMetadataServiceStub
from aquifer_coordinator.settings import ENV_PREFIX
from aquifer_core.errors import InvalidRequestError, NotLeaderError, UnavailableError
from aquifer_core.journal.commits import EndRequest, encode_commits
from aquifer_core.journal.following import Position
from aquifer_metadata.adapters.postgres.cluster.roster import SqlRosterStore
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.health_check import check
from aquifer_standalone.ports import hold_port
from fixtures.coordinator.commits import KEYS, commit_of, offsets_in
from fixtures.metadata.cluster_calls import create, register
from fixtures.polling import eventually
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader


async def new_commit(services, **fields):
    return commit_of(wal_epoch=(await services.store.describe()).wal_epoch, **fields)


async def ordered(services, commit):
    """Resends are safe."""
    [result] = await eventually(lambda: services.client.commit([commit], {}))
    return result[:2]


async def test_a_standby_continues_the_logs_and_answers_resends(journal_services):
    """DL-57, DL-60"""
    services, client = journal_services, journal_services.client
    with pytest.raises(UnavailableError, match="start aquifer-coordinator"):
        await client.sync(KEYS)
    owner = await services.start_coordinator()
    assert await ordered(services, first := await new_commit(services, count=3)) == (0, 0)
    [marked] = await client.end_transaction(KEYS[:1], EndRequest(1, 0, 0, 0, True))
    assert marked.base_offset == 3
    standby = await services.start_coordinator()
    for each in (owner, standby):
        await eventually(lambda each=each: each.ready)

    await owner.stop()

    assert await ordered(services, first) == (0, 0)
    assert await ordered(services, await new_commit(services)) == (0, 4)
    assert (await services.shard()).address == f"127.0.0.1:{standby.port}"
    assert await client.sync(KEYS[:2], mirrored=True) == [5, 0]
    [update] = await client.follow(1, [Position(KEYS[0], 1)], [], opens=True, max_wait_s=0)
    assert offsets_in(update.entries) in ([0, 3], [0, 3, 4])


async def test_malformed_requests_change_nothing(journal_services):
    services = journal_services
    server = await services.start_coordinator()
    assert await ordered(services, await new_commit(services)) == (0, 0)
    commit = await new_commit(services)
    good, bad = encode_commits([commit]), encode_commits([commit._replace(placeholder=b"")])
    marker = {"keys": KEYS[:1], "producer_id": 1}

    async with connect(f"127.0.0.1:{server.port}") as channel:
        stub = BatchCoordinatorServiceStub(channel)
        for method, request in [
            (stub.CommitBatches, pb.CommitBatchesRequest(commits=good + bad)),
            (stub.CommitBatches, pb.CommitBatchesRequest(commits=good + b"x")),
            (stub.CommitBatches, pb.CommitBatchesRequest(commits=good * 8_193)),
            (stub.WriteMarkers, pb.WriteMarkersRequest(**marker | {"producer_id": -1})),
            (stub.WriteMarkers, pb.WriteMarkersRequest(**marker, producer_epoch=2**15)),
            (stub.WriteMarkers, pb.WriteMarkersRequest(**marker | {"keys": [KEYS[0], b"x"]})),
            (stub.FollowLogs, pb.FollowLogsRequest(opens=True, positions=b"x")),
            (stub.FollowLogs, pb.FollowLogsRequest(opens=True, forgotten=[b"x"])),
            (stub.SyncLogs, pb.SyncLogsRequest(keys=[b""])),
        ]:
            with pytest.raises(InvalidRequestError):
                await call_unary(method, request)
        with pytest.raises(NotLeaderError):
            await call_unary(stub.CommitBatches, pb.CommitBatchesRequest(shard=-1, commits=good))

    assert await services.client.sync([KEYS[0], b"\xff" * 20]) == [1, -1]


async def test_a_takeover_that_finds_the_mirror_ahead_stops_the_cluster(journal_services):
    """Rule J4, with a journal that went back by itself, so that no database position shows it."""
    services = journal_services
    owner = await services.start_coordinator()
    await ordered(services, await new_commit(services))
    await owner.stop()
    services.sql(
        "DELETE FROM journal; DELETE FROM coordinated_chunk; UPDATE coordinated_log SET "
        "end_offset = 0;UPDATE journal_shard SET head_sequence = 0, checkpoint_sequence = 0, "
        "head_hash = decode(repeat('00', 16), 'hex')"
    )

    successor = await services.start_coordinator()

    async def reported():
        describe = DatabaseServiceStub(services.metadata).DescribeDatabase
        return (await call_unary(describe, DescribeDatabaseRequest())).error

    assert "aquifer metadata rebuild" in await eventually(reported)
    async with connect(f"127.0.0.1:{successor.port}") as channel:
        sync = BatchCoordinatorServiceStub(channel).SyncLogs
        with pytest.raises(UnavailableError, match="out of date"):
            await call_unary(sync, pb.SyncLogsRequest(keys=KEYS), retry=False)


async def test_a_shard_with_partitions_counts_as_unserved_without_a_sound_owner(journal_services):
    services, reader = journal_services, InMemoryMetricReader()
    meter = MeterProvider(metric_readers=[reader], shutdown_on_exit=False).get_meter("test")

    async with Database(DatabaseOptions(dsn=services.dsn)) as database:
        store = SqlRosterStore(database, meter)

        async def unserved():
            await store.exchange({})
            [metric] = reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
            return metric.data.data_points[0].value

        assert await unserved() == 0
        stub = ClusterMetadataServiceStub(services.metadata)
        await register(stub, 1)
        await create(stub, "t", assignments=[cluster_pb.ReplicaAssignment(replicas=[1])])
        services.sql("UPDATE coordinated_log SET topic_id = (SELECT topic_id FROM topic)")
        assert await unserved() == 1
        services.sql("UPDATE journal_shard SET lease_expires_at = now() + interval '1 hour'")
        assert await unserved() == 0
        services.sql("UPDATE journal_shard SET problem = 'it hurts'")
        assert await unserved() == 1


async def test_the_process_reports_its_work_and_hands_over_on_sigterm(
    journal_services, otlp_collector, tmp_path_factory
):
    services = journal_services
    settings = {f"{name.upper()}__ENDPOINTS": each for name, each in services.endpoints.items()}
    settings["TELEMETRY__OTLP_ENDPOINT"] = otlp_collector.endpoint
    settings["TELEMETRY__METRICS_INTERVAL_S"] = "0.5"
    settings["GRPC__DRAIN_GRACE_S"] = "0"
    environment = os.environ | {ENV_PREFIX + name: value for name, value in settings.items()}
    with (tmp_path_factory.mktemp("log") / "coordinator.log").open("wb") as log:
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "aquifer_coordinator", env=environment, stderr=log
        )
    try:
        assert await ordered(services, await new_commit(services)) == (0, 0)
        assert await check((await services.shard()).address, deadline_s=30) is None
        wanted = {
            ("aquifer.coordinator.batches", "accepted", "0"),
            ("aquifer.coordinator.shards", "owner"),
            ("aquifer.coordinator.partitions",),
            ("aquifer.coordinator.remembered_results",),
        }
        points = otlp_collector.points
        await eventually(
            lambda: wanted <= {(p.name, *p.attributes.values()) for p in points if p.value}
        )
        process.terminate()
        assert await process.wait() == 0
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()

    info = await services.shard()
    assert (info.owner, info.checkpoint_sequence) == ("", info.head.sequence)
    traced = [span.name.rpartition("/")[2] for span in otlp_collector.spans]
    assert set(traced) >= {"takeover", "CommitBatches", "AppendRound", "checkpoint"}
    assert "DescribeClocks" not in traced
    # Only the last claim is not routine.
    assert traced.count("ClaimShards") <= 1


async def test_a_coordinator_without_storage_leaves_the_lease_to_one_that_has_it(journal_services):
    services = journal_services

    async def problem():
        return (await services.shard()).problem

    with hold_port() as nobody:
        cut_off = await services.start_coordinator(storage=f"127.0.0.1:{nobody.number}")
        await eventually(problem)
        healthy = await services.start_coordinator()

        assert await ordered(services, await new_commit(services)) == (0, 0)
        assert (await services.shard()).address == f"127.0.0.1:{healthy.port}"
        described = await WalMetadataServiceStub(services.metadata).DescribeCoordinators(
            DescribeCoordinatorsRequest()
        )
        assert "storage service" in described.impediments[f"127.0.0.1:{cut_off.port}"]
