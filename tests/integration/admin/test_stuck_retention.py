"""The warning of records from the future, with a real metadata service."""

import time

import builders
from aquifer.metadata.v1.kafka_cluster_service_pb2 import ReportedLog
from aquifer_admin.apache.model import Apache, ApacheCluster, ApacheLog, ApacheTopic
from aquifer_admin.cluster.retention import retention_of
from aquifer_admin.health.stuck_retention import stuck_retention_findings
from aquifer_admin.services.connection import ConnectionOptions, Session
from aquifer_admin.services.metadata import Snapshot
from aquifer_client import GrpcRemoteLogMetadataManager
from aquifer_core.cluster_metadata.topology import TopicInfo
from contract.remote_log_metadata.steps import DELETING, FINISHED, brought_to

MINUTE_MS = 60_000


async def test_a_record_from_the_future_is_named_where_a_time_limit_reaches_it(metadata_server):
    address, where = f"127.0.0.1:{metadata_server.port}", builders.topic_id_partition("t")
    segments = GrpcRemoteLogMetadataManager()
    await segments.configure({"endpoints": address})
    for start, minutes, state in ((0, 999, DELETING), (10, 30, FINISHED), (20, 999, FINISHED)):
        newest_ms = time.time_ns() // 1_000_000 + minutes * MINUTE_MS
        segment = builders.remote_segment(where, start, start + 9, max_timestamp_ms=newest_ms)
        await brought_to(segments, segment, state)
    await segments.close()

    async def stops(configs, *, of_kafka, local_start=0):
        configs = {"remote.storage.enable": "true", **configs}
        info = TopicInfo(name="t", topic_id=where.topic_id, partitions=(), configs=configs)
        log = ApacheLog(where=where, offsets=ReportedLog(local_log_start_offset=local_start))
        topic = ApacheTopic(
            cluster_id="c", info=info, logs=[log], settings=retention_of(configs, {})
        )
        kafka = Apache(clusters=[ApacheCluster(cluster_id="c", topics=[topic] if of_kafka else [])])
        nodes = Snapshot(version=0, topics=() if of_kafka else (info,))
        addresses = dict.fromkeys(("metadata", "manager", "storage"), (address,))
        async with Session(ConnectionOptions(**addresses, timeout_s=60)) as session:
            found = await stuck_retention_findings(session.metadata, nodes, kafka)
        return [each.cause.rpartition(" stops at ")[2] for each in found]

    for of_kafka in (True, False):
        assert await stops({}, of_kafka=of_kafka) == ["offset 20"]
        assert await stops({"retention.ms": "-1"}, of_kafka=of_kafka) == []
    only_local = {"retention.ms": "-1", "local.retention.ms": "1000"}
    assert await stops(only_local, of_kafka=True, local_start=20) == ["offset 20"]
    assert await stops(only_local, of_kafka=True, local_start=30) == []
