"""The metadata service keeps the bounds that audits find, through deletions and rebuilds.

The leader's answers are given.
"""

import gzip
import json

import builders
import pytest
from aquifer.broker.v1.broker_log_service_pb2 import LedBounds, LedOffsets
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb2
from aquifer.metadata.v1.audit_service_pb2 import AcceptGapsRequest
from aquifer.metadata.v1.audit_service_pb2_grpc import AuditServiceStub
from aquifer_client import GrpcRemoteLogMetadataManager
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core.health.bounds import Basis, Declaration
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_manager.adapters.audit_survey import Surveyor
from aquifer_manager.adapters.bounds_audit import BoundsAudit
from aquifer_metadata.adapters.postgres.recovery import manifest
from aquifer_metadata.adapters.postgres.recovery.restore import restore
from aquifer_metadata.domain.recovery.ports import RestoreOptions
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_unary
from contract.remote_log_metadata.steps import FINISHED, brought_to
from fixtures.metadata.cluster_calls import create, fence, register, snapshot
from sqlalchemy import text

ROSE, FELL = ("log_start_rose", "error"), ("log_end_fell", "error")


class Cluster:
    def __init__(self, channel, stub):
        self.channel, self.stub = channel, stub
        self.audits = BoundsAudit(channel)

    async def create(self, **fields):
        self.topic_id = (await create(self.stub, "t", **fields)).topic.topic_id
        self.where = TopicIdPartition(KafkaUuid.parse(self.topic_id), "t", 0)

    async def audit(self, start, end, lineage=(0, 0), known=None):
        known = known or await self.audits.known("")
        bounds = LedBounds(
            leader_epoch=lineage[-2],
            high_watermark=end,
            log_end_offset=end,
            highest_log_start_offset=start,
            latest_epochs=lineage,
        )
        led = {(self.topic_id, 0): LedOffsets(log_start_offset=start, bounds=bounds)}
        found = await self.audits.check("", known, (await snapshot(self.stub)).snapshot, led, {})
        return [(each.code, each.severity) for each in found]

    async def declare(self, offset):
        await MetadataServiceClient(self.channel).declare_log_starts(
            [Declaration(self.where, offset)]
        )

    async def accept(self):
        request = AcceptGapsRequest(topic_id=self.topic_id, moved_partitions=[0])
        await call_unary(AuditServiceStub(self.channel).AcceptGaps, request)


@pytest.fixture
async def cluster(metadata_channel, cluster_stub):
    await register(cluster_stub, 1)
    return Cluster(metadata_channel, cluster_stub)


async def test_a_new_topic_is_checked_from_its_first_audit_and_acceptance_records_no_gap(cluster):
    await cluster.create()
    await cluster.declare(5)
    await cluster.declare(3)

    assert await cluster.audit(12, 15) == [ROSE]
    assert await cluster.audit(12, 30, (0, 12, 1, 13)) == [FELL, ROSE]
    await cluster.accept()
    assert await cluster.audit(12, 30, (0, 12, 1, 13)) == []
    assert not (await snapshot(cluster.stub)).snapshot.topics[0].gaps


async def test_a_loss_is_reported_while_no_leader_answers(cluster):
    await cluster.create()
    await cluster.audit(12, 15)
    surveyor = Surveyor(cluster.channel, GrpcRemoteLogMetadataManager(), connect)

    for topic, codes in {"": ["log_start_rose"], "t": ["log_start_rose"], "other": []}.items():
        assert [each.code for each in (await surveyor.survey(topic)).findings] == codes


async def test_idle_partitions_change_neither_database_nor_manifest(cluster, metadata_database):
    await cluster.create(num_partitions=1001)
    await cluster.audit(0, 10)

    async def state():
        exported = await metadata_database.snapshot(manifest.read_manifest)
        return await cluster.audits.known("t"), manifest.encode(exported)

    before = await state()
    await cluster.audit(0, 10)
    await cluster.declare(0)

    assert await state() == before
    assert len(before[0]) == 1001
    assert len(json.loads(gzip.decompress(before[1]))["bounds"]) == 1


async def test_an_audit_records_nothing_over_a_change_that_it_has_not_read(cluster):
    await cluster.create()
    stale = await cluster.audits.known("")
    await cluster.declare(10)

    assert await cluster.audit(10, 20, known=stale) == []
    assert await cluster.audit(11, 20) == [ROSE]
    assert await cluster.audit(11, 20, known=stale) == [ROSE]


async def test_a_topic_that_returns_under_its_id_has_no_past(cluster):
    await cluster.create()
    await cluster.audit(0, 100)
    stale = await cluster.audits.known("")
    await call_unary(cluster.stub.DeleteTopics, cluster_pb2.DeleteTopicsRequest(names=["t"]))
    await cluster.declare(50)
    assert await cluster.audits.known("") == {}

    await cluster.create(topic_id=cluster.topic_id)

    assert await cluster.audit(0, 200, known=stale) == []
    assert await cluster.audit(20, 30, (9, 20)) == []
    assert await cluster.audit(21, 30, (9, 21)) == [ROSE]


async def test_disabling_tiering_gives_up_what_was_copied(cluster, metadata_server):
    await cluster.create(configs={"remote.storage.enable": "true"})
    segments = GrpcRemoteLogMetadataManager()
    await segments.configure({"endpoints": f"127.0.0.1:{metadata_server.port}"})
    await brought_to(segments, builders.remote_segment(cluster.where, 0, 79), FINISHED)
    await segments.close()
    configs = {"remote.storage.enable": "false", "remote.log.delete.on.disable": "true"}
    request = cluster_pb2.AlterConfigsRequest(
        resource_type=cluster_pb2.CONFIG_RESOURCE_TYPE_TOPIC,
        resource_name="t",
        changes=[
            {"key": key, "value": value, "operation": cluster_pb2.CONFIG_OPERATION_SET}
            for key, value in configs.items()
        ],
    )
    await call_unary(cluster.stub.AlterConfigs, request)

    for start, findings in ((0, []), (80, []), (81, [ROSE])):
        assert await cluster.audit(start, 100) == findings


async def test_bounds_and_losses_outlive_the_database(cluster, metadata_database):
    await cluster.create()
    await cluster.declare(10)
    await cluster.audit(10, 120)
    assert await cluster.audit(10, 100, (0, 10, 1, 100)) == [FELL]
    [(_, before)] = (await cluster.audits.known("")).values()
    stored = manifest.decode(
        manifest.encode(await metadata_database.snapshot(manifest.read_manifest))
    )
    await fence(cluster.stub, 1)

    async def rebuild(connection):
        await connection.execute(text("DELETE FROM partition_bounds"))
        await restore(
            connection,
            stored,
            RestoreOptions(
                sequence=1, stored_sequence=1, dry_run=False, brokers=(), segment_brokers=()
            ),
        )

    await metadata_database.write(rebuild)

    assert await cluster.audits.known("") == {
        (cluster.topic_id, 0): (1, before._replace(basis=Basis.RESTORED))
    }
