"""The level rises after the last process, and then keeps older ones out."""

import asyncio

import grpc
import psycopg
import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb
from aquifer.metadata.v1 import kafka_cluster_service_pb2 as kafka_pb
from aquifer.metadata.v1 import roster_service_pb2 as pb
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer.metadata.v1.journal_service_pb2 import ClaimShardsRequest
from aquifer.metadata.v1.journal_service_pb2_grpc import JournalServiceStub
from aquifer.metadata.v1.kafka_cluster_service_pb2_grpc import KafkaClusterServiceStub
from aquifer.metadata.v1.roster_service_pb2_grpc import RosterServiceStub
from aquifer_client.process.presence import serving
from aquifer_core.errors import InvalidConfigurationError, PreconditionError
from aquifer_core.upgrade import previous_release
from aquifer_core.upgrade.level import LATEST_LEVEL
from aquifer_metadata.adapters.postgres import upgrade_check
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.adapters.postgres.links.protection import check_brokers_protect
from aquifer_metadata.adapters.postgres.schema import head_revision, migrate
from aquifer_metadata.app import running_server
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.client.peers import Peers
from aquifer_rpc.server.lifecycle import GrpcServer
from aquifer_rpc.settings import GrpcServerSettings
from fixtures.metadata.cluster_calls import fence, register
from fixtures.metadata.metadata_service import metadata_settings

PREVIOUS = previous_release.LEVEL
PLUGIN = "the plugin of broker 5 of Apache Kafka cluster c"


def sql(dsn, statement):
    with psycopg.connect(dsn, autocommit=True) as connection:
        cursor = connection.execute(statement)
        return cursor.fetchall() if cursor.description else None


class Cluster:
    def __init__(self, channel):
        self.roster, self.kafka = RosterServiceStub(channel), KafkaClusterServiceStub(channel)
        self.brokers = ClusterMetadataServiceStub(channel)

    async def storage(self, process_id, host, state="running", **level):
        replica = pb.ServiceReplica(
            service="storage",
            name=f"storage at {host}:1",
            host=host,
            addresses=[f"{host}:1"],
            state=state,
            **level,
        )
        request = pb.ReportProcessRequest(process_id=process_id, replica=replica)
        await call_unary(self.roster.ReportProcess, request)

    async def plugin(self, **level):
        report = kafka_pb.KafkaBrokerReport(cluster_id="c", broker_id=5, **level)
        await call_unary(
            self.kafka.ReportKafkaBroker, kafka_pb.ReportKafkaBrokerRequest(report=report)
        )

    async def level(self):
        """Returns the level, who is behind, and the level's findings by code."""
        found = await call_unary(self.roster.DescribeRoster, pb.DescribeRosterRequest())
        findings = {each.code: each for each in found.findings if each.subject == "cluster level"}
        return found.cluster_level, list(found.behind), findings


async def test_the_level_rises_after_the_last_process(
    metadata_dsn, metadata_channel, metadata_server
):
    cluster = Cluster(metadata_channel)
    assert await cluster.level() == (LATEST_LEVEL, [], {})
    with pytest.raises(InvalidConfigurationError, match="supports only cluster level 1"):
        await cluster.storage(1, "a")
    await cluster.plugin()
    _, _, findings = await cluster.level()
    assert f"too new for storage at a:1, {PLUGIN}" in findings["process_outdated"].cause

    # As the migration leaves a cluster of the previous release.
    sql(metadata_dsn, f"UPDATE cluster SET level = {PREVIOUS:d}")
    await register(cluster.brokers, 1, level=PREVIOUS)
    with pytest.raises(InvalidConfigurationError, match="broker 2 supports only cluster level 0"):
        await register(cluster.brokers, 2, level=0)
    level, behind, findings = await cluster.level()
    assert (level, behind) == (PREVIOUS, ["broker 1", "storage at a:1", PLUGIN])
    assert findings.keys() == {"level_held_back"}
    async with Database(DatabaseOptions(dsn=metadata_dsn)) as database:
        with pytest.raises(PreconditionError, match="needs a higher cluster level"):
            await database.read(check_brokers_protect)

        await cluster.storage(1, "a", "stopped")
        await fence(cluster.brokers, 1)
        assert (await cluster.level())[:2] == (PREVIOUS, behind), "they may come back unchanged"
        await cluster.storage(2, "a", level=LATEST_LEVEL)
        await cluster.plugin(level=LATEST_LEVEL)
        level, behind, findings = await cluster.level()
        assert (level, behind) == (PREVIOUS, ["broker 1"])
        assert "`aquifer brokers remove 1`" in findings["level_held_back"].remedy
        await register(cluster.brokers, 1)
        assert await cluster.level() == (LATEST_LEVEL, [], {})
        await database.read(check_brokers_protect)

    with pytest.raises(InvalidConfigurationError, match="broker 3 supports only cluster level 1"):
        await register(cluster.brokers, 3, level=PREVIOUS)
    options = [("grpc.primary_user_agent", previous_release.USER_AGENT)]
    async with grpc.aio.insecure_channel(f"127.0.0.1:{metadata_server.port}", options) as old:
        with pytest.raises(grpc.aio.AioRpcError, match="supports only cluster level 1"):
            await JournalServiceStub(old).ClaimShards(ClaimShardsRequest(owner="o", address="o:1"))
        # A user's program with the previous release's client goes on working.
        await ClusterMetadataServiceStub(old).ListGroups(cluster_pb.ListGroupsRequest())


async def test_this_release_does_not_serve_a_cluster_of_a_later_level(
    metadata_dsn, metadata_channel
):
    sql(metadata_dsn, f"UPDATE cluster SET level = {LATEST_LEVEL + 1}")
    assert (await Cluster(metadata_channel).level())[0] == LATEST_LEVEL + 1
    too_old = pytest.raises(InvalidConfigurationError, match=f"is at level {LATEST_LEVEL + 1}")

    with too_old:
        async with running_server(metadata_settings(metadata_dsn)):
            pass
    server = GrpcServer(GrpcServerSettings(), name="storage")
    with too_old:
        async with serving(server, "storage", metadata_channel, Peers()):
            await server.run_until_signal()
    with too_old:
        await call_unary(
            ClusterMetadataServiceStub(metadata_channel).AllocateBrokerId,
            cluster_pb.AllocateBrokerIdRequest(),
        )


async def test_an_older_cluster_must_stop_for_its_migration(metadata_dsn, monkeypatch):
    options = DatabaseOptions(dsn=metadata_dsn)

    async def is_refused(at, cause, revision="head"):
        with pytest.raises(PreconditionError, match=f"{cause} of a release before 0.7.0.*stop all"):
            await migrate(options, revision)
        assert sql(metadata_dsn, "SELECT version_num FROM alembic_version") == [(at,)]

    async def renew():
        while True:
            sql(metadata_dsn, "UPDATE broker SET lease_expires_at = now() + interval '1 hour'")
            await asyncio.sleep(0.05)

    await migrate(options, previous_release.SCHEMA)
    sql(
        metadata_dsn,
        "INSERT INTO broker (broker_id, incarnation, broker_epoch, endpoints, rack, "
        "broker_log_address, log_dirs, alive, lease_expires_at, replaced_incarnations) VALUES (7, "
        "'', 1, '[]', '', '', '{}', true, now() + interval '1 hour', '{}')",
    )
    await is_refused(previous_release.SCHEMA, "broker 7")
    await is_refused(previous_release.SCHEMA, "broker 7", "+1")

    await migrate(options, "0038")
    with psycopg.connect(metadata_dsn, autocommit=True) as service:
        service.execute('LISTEN "aquifer_metadata_change" -- 0.6.0')
        await is_refused("0038", "a metadata service")
        service.execute("SELECT 1")
    async with asyncio.TaskGroup() as tasks:
        renewing = tasks.create_task(renew())
        await is_refused("0038", "broker 7")
        renewing.cancel()

    monkeypatch.setattr(upgrade_check, "_WATCH_S", 0.5)
    await migrate(options)  # The lease of a killed broker does not count.
    assert sql(metadata_dsn, "SELECT version_num FROM alembic_version") == [(head_revision(),)]
