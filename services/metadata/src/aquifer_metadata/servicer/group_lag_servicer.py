"""gRPC adapter of GroupLagService."""

from collections.abc import Sequence
from typing import Final, Protocol

from aquifer.metadata.v1 import group_lag_service_pb2 as pb
from aquifer.metadata.v1.group_lag_service_pb2_grpc import GroupLagServiceServicer
from aquifer_core.bounds.text import LAG_SERIES
from aquifer_core.cluster_metadata.lag import EndOffsets, LagKind, LagSummary
from aquifer_core.errors import InvalidRequestError
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.group_pages import pages

_KINDS: Final = {pb.LAG_KIND_CONSUMER: LagKind.CONSUMER, pb.LAG_KIND_SHARE: LagKind.SHARE}


class GroupLagStore(Protocol):
    """Reads the positions of groups."""

    async def summarize(
        self, kind: LagKind, broker_id: int, ends: EndOffsets, limit: int
    ) -> LagSummary:
        """Returns the `limit` largest group lags in the partitions of `ends` that the broker leads."""

    async def consumed_topics(
        self, kind: LagKind, topic_ids: Sequence[KafkaUuid]
    ) -> list[KafkaUuid]:
        """Returns the topics among `topic_ids` in which some group has a position."""


class GroupLagServicer(GroupLagServiceServicer):
    """Serves a GroupLagStore."""

    def __init__(self, store: GroupLagStore) -> None:
        self._store = store

    async def SummarizeGroupLag(
        self, request: pb.SummarizeGroupLagRequest, context: object
    ) -> pb.SummarizeGroupLagResponse:
        """Returns the largest group lags behind a broker's end offsets, and the sum of the other lags."""
        if request.kind not in _KINDS or request.limit < 1:
            raise InvalidRequestError("a kind and a positive limit are required")
        ends = {
            KafkaUuid.parse(topic.topic_id): dict(topic.end_offsets) for topic in request.topics
        }
        if any(offset < 0 for offsets in ends.values() for offset in offsets.values()):
            raise InvalidRequestError("an end offset is negative")
        summary = await self._store.summarize(
            _KINDS[request.kind], request.broker_id, ends, min(request.limit, LAG_SERIES.most)
        )
        lags = [
            pb.GroupLag(group_id=entry.group_id, topic_id=str(entry.topic_id), lag=entry.lag)
            for entry in summary.largest
        ]
        # With very long group ids, not all lags fit one message. The rest count as `other_lag`.
        listed = next(pages(lags))  # The first page is what fits.
        other_lag = summary.other_lag
        if left_out := lags[len(listed) :]:
            other_lag = (other_lag or 0) + sum(entry.lag for entry in left_out)
        return pb.SummarizeGroupLagResponse(largest=listed, other_lag=other_lag)

    async def ListConsumedTopics(
        self, request: pb.ListConsumedTopicsRequest, context: object
    ) -> pb.ListConsumedTopicsResponse:
        if request.kind not in _KINDS:
            raise InvalidRequestError("a kind is required")
        topic_ids = list(map(KafkaUuid.parse, request.topic_ids))
        consumed = await self._store.consumed_topics(_KINDS[request.kind], topic_ids)
        return pb.ListConsumedTopicsResponse(topic_ids=map(str, consumed))
