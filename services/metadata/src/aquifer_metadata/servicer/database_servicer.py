"""gRPC front end for the state of the database."""

from collections.abc import Awaitable, Callable
from typing import Final

from aquifer.metadata.v1 import database_service_pb2 as pb
from aquifer.metadata.v1.database_service_pb2_grpc import DatabaseServiceServicer
from aquifer_rpc.convert import uuid_from_pb

from aquifer_metadata.domain.durability import Basis, DurabilityReport
from aquifer_metadata.domain.kafka_clusters import RestoredTopic
from aquifer_metadata.domain.rollback import PositionStore, RollbackDetector
from aquifer_metadata.domain.topic_names import check_topic_name
from aquifer_metadata.servicer.kafka_cluster_servicer import checked_cluster_id

_BASES: Final = {
    Basis.STANDBY: pb.DURABILITY_BASIS_STANDBY,
    Basis.STATED: pb.DURABILITY_BASIS_STATED,
    Basis.NEITHER: pb.DURABILITY_BASIS_NEITHER,
}


class DatabaseServicer(DatabaseServiceServicer):
    """Serves `DatabaseService`."""

    def __init__(
        self,
        detector: RollbackDetector,
        store: PositionStore,
        durability: Callable[[], Awaitable[DurabilityReport]],
        watch_refusal: Callable[[], str],
        manifest_overdue_s: Callable[[], Awaitable[float]],
    ) -> None:
        self._detector = detector
        self._store = store
        self._durability = durability
        self._watch_refusal = watch_refusal
        self._manifest_overdue_s = manifest_overdue_s

    async def DescribeDatabase(
        self, request: pb.DescribeDatabaseRequest, context: object
    ) -> pb.DescribeDatabaseResponse:
        """Reports why requests or watches are refused, and whether commits survive a failover."""
        durability = await self._durability()
        return pb.DescribeDatabaseResponse(
            error=await self._detector.problem(),
            warnings=durability.warnings,
            watch_refusal=self._watch_refusal(),
            durability_basis=_BASES[durability.basis],
            failover_advice=durability.failover,
            blockage=durability.blockage,
            manifest_overdue_s=await self._manifest_overdue_s(),
        )

    async def CompleteSegmentRebuild(
        self, request: pb.CompleteSegmentRebuildRequest, context: object
    ) -> pb.CompleteSegmentRebuildResponse:
        await self._store.complete_segment_rebuild(list(map(_restored, request.restored_topics)))
        history = await self._detector.refresh()
        return pb.CompleteSegmentRebuildResponse(outdated=history.outdated)


def _restored(topic: pb.RestoredKafkaTopic) -> RestoredTopic:
    """Validates and converts an Apache Kafka topic that was restored from the trash."""
    check_topic_name(topic.name)
    return RestoredTopic(
        uuid_from_pb(topic.topic_id, "topic_id"),
        topic.name,
        checked_cluster_id(topic.cluster_id),
        uuid_from_pb(topic.source_topic_id, "source_topic_id"),
    )
