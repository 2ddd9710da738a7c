"""A restore starts the retention of committed offsets anew."""

import gzip
import json
import uuid

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.cluster_recovery_service_pb2 import RestoreClusterRequest
from aquifer_admin.recovery.cluster_restore import ClusterRestore
from fixtures.stack.recoverable_cluster import RecoverableCluster

TOPIC_ID = str(uuid.UUID(int=100))
PARTITION = {"replicas": [1], "leader_epoch": 0, "partition_epoch": 0, "log_start_offset": None}
OFFSET = {"group_id": "g", "topic": "t", "offset": 1, "leader_epoch": -1, "metadata": ""}
MANIFEST = {
    "format": 1,
    "cluster_id": "c",
    "version": 1,
    "next_producer_id": 0,
    "brokers": [1],
    "topics": [
        {
            "topic_id": TOPIC_ID,
            "name": "t",
            "configs": {},
            "partitions": [PARTITION | {"partition": number} for number in range(2)],
        }
    ],
    "group_offsets": [
        OFFSET | {"partition": 0, "commit_timestamp_ms": 0},
        OFFSET
        | {"partition": 1, "commit_timestamp_ms": 0, "retention_ms": 7, "topic_id": TOPIC_ID},
    ],
}


async def test_restored_offsets_keep_their_retention_but_not_its_start(tmp_path, metadata_dsn):
    async with RecoverableCluster(tmp_path, metadata_dsn) as cluster, cluster.session() as session:

        async def expire(at_ms):
            request = pb.ExpireOffsetsRequest(
                group_id="g", topics=["t"], expiry_time_ms=at_ms, retention_ms=10, now_ms=at_ms
            )
            return (await cluster.stub.ExpireOffsets(request)).deleted

        for at_ms, source in ((1000, "manifest"), (2000, "database")):
            restore = ClusterRestore(
                options=RestoreClusterRequest(sequence=1, stored_sequence=1, caller_claims=True),
                data=gzip.compress(json.dumps(MANIFEST).encode()),
            )
            await restore.run(session.metadata, dry_run=False)
            assert restore.result.source == source
            assert await expire(at_ms) == 0
        assert [await expire(at_ms) for at_ms in (2006, 2007, 2009, 2010)] == [0, 1, 0, 1]
