"""The warning of segments that Apache Kafka has deleted early, with a real metadata service."""

import time

import builders
from aquifer.metadata.v1.kafka_cluster_service_pb2 import ReportedLog
from aquifer_admin.apache.model import Apache, ApacheCluster, ApacheLog, ApacheTopic
from aquifer_admin.cluster.retention import Retention
from aquifer_admin.health.early_deletions import early_deletion_findings
from aquifer_admin.services.connection import ConnectionOptions, Session
from aquifer_client import GrpcRemoteLogMetadataManager
from aquifer_core.cluster_metadata.topology import TopicInfo
from contract.remote_log_metadata.steps import DELETED, DELETING, STARTED, brought_to, move

HOUR_MS = 3_600_000


async def test_only_young_finished_segments_below_the_log_start_are_named(metadata_server):
    address, where = f"127.0.0.1:{metadata_server.port}", builders.topic_id_partition("t")
    segments = GrpcRemoteLogMetadataManager()
    await segments.configure({"endpoints": address})

    def segment(start, age_h):
        newest_ms = time.time_ns() // 1_000_000 - age_h * HOUR_MS
        return builders.remote_segment(where, start, start + 9, max_timestamp_ms=newest_ms)

    await brought_to(segments, segment(0, 9), DELETED)
    await brought_to(segments, segment(10, 1), DELETED)
    failed_copy = await brought_to(segments, segment(20, 1), STARTED)
    for state in (DELETING, DELETED):
        await move(segments, failed_copy, state)
    await segments.close()

    async def causes(log_start_offset, retention_ms, retention_bytes=-1):
        offsets = ReportedLog(log_start_offset=log_start_offset)
        topic = ApacheTopic(
            cluster_id="c",
            info=TopicInfo(
                name="t",
                topic_id=where.topic_id,
                partitions=(),
                configs={"remote.storage.enable": "true"},
            ),
            logs=[ApacheLog(where=where, offsets=offsets)],
            settings=Retention({"retention.ms": retention_ms, "retention.bytes": retention_bytes}),
        )
        view = Apache(clusters=[ApacheCluster(cluster_id="c", topics=[topic])])
        async with Session(
            ConnectionOptions(
                **dict.fromkeys(("metadata", "manager", "storage"), (address,)), timeout_s=60
            )
        ) as session:
            found = await early_deletion_findings(session.metadata, view)
        assert not any(each.is_error for each in found)
        return [
            each.cause.split(",")[0].removeprefix("Apache Kafka has deleted ") for each in found
        ]

    assert await causes(30, 10 * HOUR_MS) == ["offsets 10-19 of t-0"]
    assert await causes(30, -1) == ["offsets 0-19 of t-0"]
    assert await causes(30, HOUR_MS) == []
    assert await causes(10, 10 * HOUR_MS) == []
    assert await causes(30, -1, retention_bytes=1000) == []
