"""gRPC client of GroupLagService."""

from typing import Final

from aquifer.metadata.v1 import group_lag_service_pb2 as pb
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core.cluster_metadata.lag import EndOffsets, GroupLag, LagKind, LagSummary
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.channel import Channel

_DEADLINE_S: Final = 10.0
_KINDS: Final = {LagKind.CONSUMER: pb.LAG_KIND_CONSUMER, LagKind.SHARE: pb.LAG_KIND_SHARE}


class GrpcGroupLag:
    """Asks the metadata service for lag."""

    def __init__(self, channel: Channel) -> None:
        self._metadata = MetadataServiceClient(channel, deadline_s=_DEADLINE_S)

    async def summarize(
        self, kind: LagKind, broker_id: int, ends: EndOffsets, limit: int
    ) -> LagSummary:
        """Returns the `limit` largest lags by group and topic, and the lag of the rest.

        The metadata service measures them against `ends`, the end offsets of the partitions that
        the broker leads. The call is not retried, because the end offsets grow old.
        """
        topic_ids = await self._consumed(kind, list(ends))
        response = await self._metadata.summarize_group_lag(
            kind=_KINDS[kind],
            broker_id=broker_id,
            topics=[
                pb.TopicEndOffsets(topic_id=str(topic_id), end_offsets=ends[topic_id])
                for topic_id in topic_ids
            ],
            limit=limit,
        )
        return LagSummary(
            largest=tuple(
                GroupLag(group.group_id, KafkaUuid.parse(group.topic_id), group.lag)
                for group in response.largest
            ),
            other_lag=response.other_lag if response.HasField("other_lag") else None,
        )

    async def _consumed(self, kind: LagKind, topic_ids: list[KafkaUuid]) -> list[KafkaUuid]:
        """The topics in which a group has a position."""
        response = await self._metadata.list_consumed_topics(
            kind=_KINDS[kind], topic_ids=map(str, topic_ids)
        )
        return list(map(KafkaUuid.parse, response.topic_ids))
