"""gRPC front end for the state of the database."""

from collections.abc import Callable

from aquifer.metadata.v1 import database_service_pb2 as pb
from aquifer.metadata.v1.database_service_pb2_grpc import DatabaseServiceServicer

from aquifer_metadata.domain.rollback import PositionStore, RollbackDetector


class DatabaseServicer(DatabaseServiceServicer):
    """Serves `DatabaseService`."""

    def __init__(
        self, detector: RollbackDetector, store: PositionStore, watch_refusal: Callable[[], str]
    ) -> None:
        self._detector = detector
        self._store = store
        self._watch_refusal = watch_refusal

    async def DescribeDatabase(
        self, request: pb.DescribeDatabaseRequest, context: object
    ) -> pb.DescribeDatabaseResponse:
        return pb.DescribeDatabaseResponse(
            error=await self._detector.problem(),
            warnings=await self._store.durability_warnings(),
            watch_refusal=self._watch_refusal(),
        )

    async def CompleteSegmentRebuild(
        self, request: pb.CompleteSegmentRebuildRequest, context: object
    ) -> pb.CompleteSegmentRebuildResponse:
        await self._store.complete_segment_rebuild()
        history = await self._detector.refresh()
        return pb.CompleteSegmentRebuildResponse(outdated=history.outdated)
