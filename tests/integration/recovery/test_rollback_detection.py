"""A database that went back is noticed, whatever it lost and whichever processes restarted."""

from contextlib import AsyncExitStack, aclosing

import builders
import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1 import cluster_recovery_service_pb2 as recovery_pb2
from aquifer.metadata.v1 import database_service_pb2 as database_pb2
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer.metadata.v1.cluster_recovery_service_pb2_grpc import ClusterRecoveryServiceStub
from aquifer.metadata.v1.database_service_pb2_grpc import DatabaseServiceStub
from aquifer_broker.cluster.recovery import report_local_logs
from aquifer_client import GrpcRemoteLogMetadataManager
from aquifer_core.errors import ErrorReason, InvalidConfigurationError, UnavailableError
from aquifer_core.formats.log_dir.partition_metadata import format_partition_metadata
from aquifer_core.ids import KafkaUuid
from aquifer_metadata.app import running_server
from aquifer_rpc.channel import connect
from aquifer_rpc.client.position_file import POSITION_FILE
from aquifer_rpc.client.witness import DatabaseWitness
from aquifer_rpc.request_context import despite_outdated_database
from fixtures.metadata.cluster_calls import create, register, snapshot
from fixtures.metadata.metadata_service import metadata_settings
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import RecoverableCluster, documented

_, REBUILD, STATUS = documented("Restore a lost or outdated database")
SEGMENT = builders.remote_segment(builders.topic_id_partition(), 0, 99)


class Site:
    """A metadata service, a caller with a disk (`broker`) and one without (`other`)."""

    def __init__(self, root, dsn, service_dsn=None):
        self.database = RecoverableCluster(root, dsn)
        self._root, self._dsn = root, service_dsn or dsn
        self._running = AsyncExitStack()

    async def __aenter__(self):
        enter = self._running.enter_async_context
        self.address = (
            f"127.0.0.1:{(await enter(running_server(metadata_settings(self._dsn)))).port}"
        )
        self.witness = await enter(DatabaseWitness([self._root]))
        self.broker = ClusterMetadataServiceStub(
            await enter(connect(self.address, witness=self.witness))
        )
        self.channel = await enter(connect(self.address))
        self.other = ClusterMetadataServiceStub(self.channel)
        self.segments = GrpcRemoteLogMetadataManager()
        with self.witness.for_plugins():
            await self.segments.configure({"endpoints": self.address})
        self._running.push_async_callback(self.segments.close)
        return self

    async def __aexit__(self, *_):
        await self._running.aclose()

    async def restart(self, backup=None):
        await self.__aexit__()
        if backup is not None:
            await self.database.restore_backup(backup)
        await self.__aenter__()

    async def error(self):
        stub = DatabaseServiceStub(self.channel)
        return (await stub.DescribeDatabase(database_pb2.DescribeDatabaseRequest())).error

    async def complete_segment_rebuild(self):
        request = database_pb2.CompleteSegmentRebuildRequest()
        return await DatabaseServiceStub(self.channel).CompleteSegmentRebuild(request)


@pytest.fixture
async def site(tmp_path, metadata_dsn):
    async with Site(tmp_path, metadata_dsn) as running:
        yield running


def commit(stub, offset=1):
    offsets = [pb.GroupOffset(topic="orders", offset=offset)]
    return stub.CommitOffsets(pb.CommitOffsetsRequest(group_id="g", offsets=offsets))


def read(stub):
    return stub.ListGroups(pb.ListGroupsRequest())


async def assert_refused(call):
    with pytest.raises(UnavailableError, match="aquifer metadata rebuild") as refused:
        await call
    assert refused.value.reason is ErrorReason.DATABASE_OUTDATED


async def watched_topic(site):
    await create(site.other, "made-by-another-caller")
    await snapshot(site.broker)


CHANGES = {
    "offset": lambda site: commit(site.broker),
    "producer ids": lambda site: site.broker.AllocateProducerIds(
        pb.AllocateProducerIdsRequest(broker_id=1, count=10)
    ),
    "segment": lambda site: site.segments.add_remote_log_segment_metadata(SEGMENT),
    "watched topic": watched_topic,
}


@pytest.mark.parametrize("change", CHANGES)
async def test_one_lost_commit_stops_every_caller_after_all_have_restarted(site, change):
    await register(site.broker, 1)
    await create(site.broker, "orders")
    backup = await site.database.back_up()
    await CHANGES[change](site)
    await site.restart(backup)
    for number in range(5):  # the database passes the lost version before anything can tell
        await create(site.other, f"later-{number}")

    await assert_refused(read(site.broker))
    await site.restart()
    for call in (read, commit, snapshot):
        await assert_refused(call(site.other))
    assert "lost commits" in await site.error()
    with despite_outdated_database():
        assert len((await snapshot(site.other)).snapshot.topics) == 6


@pytest.mark.parametrize("pooled", [False, True])
async def test_the_running_service_notices_by_itself(request, tmp_path, metadata_dsn, pooled):
    dsn = request.getfixturevalue("through_pgbouncer")(metadata_dsn) if pooled else None
    async with Site(tmp_path, metadata_dsn, dsn) as site:
        await register(site.other, 1)
        await create(site.other, "orders")
        backup = await site.database.back_up()
        await commit(site.other)
        watch = site.other.WatchClusterMetadata(pb.WatchClusterMetadataRequest(), timeout=60)
        async with aclosing(watch):
            await anext(watch)
            await site.database.restore_backup(backup)
            await assert_refused(commit(site.other, 2))

            async def rest():
                return [each async for each in watch]

            await assert_refused(rest())


async def test_a_failover_that_lost_only_heartbeats_needs_no_operator(site):
    lease = await register(site.broker, 1)
    await create(site.broker, "orders")
    backup = await site.database.back_up()
    heartbeat = pb.HeartbeatRequest(broker_id=1, broker_epoch=lease.broker_epoch)
    await site.broker.Heartbeat(heartbeat)
    await snapshot(site.broker)
    await site.restart(backup)
    await snapshot(site.broker)
    await commit(site.broker)
    assert await site.error() == ""


async def test_returning_to_the_complete_database_needs_no_rebuild(site):
    await register(site.broker, 1)
    old = await site.database.back_up()
    await create(site.broker, "orders")
    complete = await site.database.back_up()
    await site.restart(old)
    await assert_refused(read(site.broker))
    await site.database.restore_backup(complete)
    await commit(site.broker)
    assert await site.error() == ""


async def test_replicas_accept_each_others_positions(site, tmp_path, metadata_dsn):
    async with running_server(metadata_settings(metadata_dsn)) as second:
        both = f"{site.address},127.0.0.1:{second.port}"
        async with connect(both, witness=site.witness) as channel:
            stub, seen = ClusterMetadataServiceStub(channel), []
            await register(stub, 1)
            for number in range(6):
                await create(stub, f"topic-{number}")
                seen.append(site.witness.position)
    assert len({each.writer for each in seen}) == 2
    assert sorted(set(seen)) == seen


async def test_a_caller_of_another_database_is_refused_without_stopping_this_one(site, tmp_path):
    empty = await site.database.back_up()
    await site.segments.add_remote_log_segment_metadata(SEGMENT)
    await site.__aexit__()
    kept = (tmp_path / POSITION_FILE).read_bytes()
    await site.database.lose_database(empty)
    await site.__aenter__()

    await assert_refused(read(site.broker))
    assert "another cluster" in await site.error()
    await site.other.AllocateProducerIds(pb.AllocateProducerIdsRequest(broker_id=1, count=1))
    assert (tmp_path / POSITION_FILE).read_bytes() == kept
    await site.complete_segment_rebuild()
    await read(site.broker)
    assert await site.error() == ""


@pytest.mark.parametrize("has_broker_nodes", [False, True])
async def test_rebuilding_segments_is_enough_only_for_apache_kafka(site, has_broker_nodes):
    if has_broker_nodes:
        await register(site.broker, 1)
    backup = await site.database.back_up()
    await site.segments.add_remote_log_segment_metadata(SEGMENT)
    await site.restart(backup)
    await assert_refused(read(site.broker))
    with despite_outdated_database():
        await site.segments.add_remote_log_segment_metadata(SEGMENT)
    assert (await site.complete_segment_rebuild()).outdated == has_broker_nodes
    await (assert_refused(read(site.broker)) if has_broker_nodes else read(site.broker))


async def test_a_log_of_a_released_broker_marks_the_database_too(site):
    await register(site.other, 1)
    topic_id = (await create(site.other, "orders")).topic.topic_id
    log = recovery_pb2.LocalLog(topic="orders", topic_id=topic_id, leader_epoch=3)
    report = recovery_pb2.ReportLocalLogsRequest(broker_id=1, logs=[log])
    with pytest.raises(InvalidConfigurationError, match="leader epoch 3 on disk"):
        await ClusterRecoveryServiceStub(site.channel).ReportLocalLogs(report)
    assert "lost commits" in await site.error()
    await assert_refused(read(site.other))


async def test_a_report_of_more_logs_than_fit_a_message_is_read_to_its_end(site, tmp_path):
    await register(site.other, 1)
    topic_id = KafkaUuid.parse((await create(site.other, "orders")).topic.topic_id)

    def log_directory(name):
        (tmp_path / name).mkdir()
        (tmp_path / name / f"{0:020}.log").touch()
        return tmp_path / name

    for number in range(15_500):
        log_directory(f"{'x' * 248}-{number}")
    await report_local_logs(site.channel, 1, [tmp_path])

    newer = log_directory("orders-0")
    (newer / "partition.metadata").write_bytes(format_partition_metadata(topic_id))
    (newer / "leader-epoch-checkpoint").write_text("0\n1\n3 0\n")
    with pytest.raises(InvalidConfigurationError, match="leader epoch 3 on disk"):
        await report_local_logs(site.channel, 1, [tmp_path])
    await assert_refused(read(site.other))


async def test_brokers_stop_and_the_rebuild_loses_nothing(tmp_path, metadata_dsn):
    records = [b"%d" % number for number in range(40)]
    async with RecoverableCluster(tmp_path, metadata_dsn) as cluster:
        await cluster.start(1, 2)
        await create(cluster.stub, "orders", replication_factor=2)
        await cluster.produce("orders", records[:20])
        await cluster.wait_for_manifest(lambda found: found["topics"])
        await cluster.stop("manager")
        backup = await cluster.back_up()
        await cluster.stop(2)
        await create(cluster.stub, "late")
        await cluster.produce("orders", records[20:])
        await cluster.produce("late", records)

        await cluster.restore_backup(backup)
        await eventually(cluster.nodes[1].stopping.is_set)
        await cluster.stop()
        for broker_id in (2, 1):
            with pytest.raises(InvalidConfigurationError, match="metadata rebuild"):
                await cluster.start_broker(broker_id)
        errors = (await cluster.json(STATUS, exit_code=1))["errors"]
        assert "aquifer metadata rebuild" in errors[0]

        await cluster.json(REBUILD)
        await cluster.start(1, 2)
        assert await cluster.read("orders", 40) == await cluster.read("late", 40) == records
        await eventually(lambda: cluster.json(STATUS))
