"""gRPC adapter of KafkaClusterService, to which the plugins in Apache Kafka's brokers report.

A report's *revision* names the stored version of it. A cluster *claims* topics, and so becomes
their owner.
"""

from collections.abc import AsyncIterator, Iterator
from typing import Final

from aquifer.metadata.v1 import kafka_cluster_service_pb2 as pb
from aquifer.metadata.v1.kafka_cluster_service_pb2_grpc import KafkaClusterServiceServicer
from aquifer_core.bounds.services import (
    KAFKA_CLUSTER_ID,
    KAFKA_REPORT,
    REQUEST_PARTITIONS,
    check_topic_names,
)
from aquifer_core.errors import InvalidRequestError
from aquifer_rpc.convert import uuid_from_pb

from aquifer_metadata.domain.kafka_clusters import FinalLogStart, KafkaClusters, LedPartition

_MAX_REST_MS: Final = 3_600_000


class KafkaClusterServicer(KafkaClusterServiceServicer):
    """Serves `KafkaClusters`."""

    def __init__(self, clusters: KafkaClusters) -> None:
        self._clusters = clusters

    async def ReportKafkaBroker(
        self, request: pb.ReportKafkaBrokerRequest, context: object
    ) -> pb.ReportKafkaBrokerResponse:
        """Stores a broker's report, with the logs that it leads, and returns the report's revision.

        The revision is 0, and nothing is stored, if `previous_revision` does not match.
        """
        report = request.report
        KAFKA_REPORT.check(request.ByteSize())
        check_topic_names(*(topic.name for topic in report.topics))
        if report.broker_id < 0:
            raise InvalidRequestError("broker_id is negative")
        topic_ids = [uuid_from_pb(topic.topic_id, "topic_id") for topic in report.topics]
        led_partitions = [
            LedPartition(
                topic_ids[topic_index],
                replica.partition,
                topic.name,
                replica.led.leader_epoch,
                replica.led.log_start_offset,
                sorted(replica.led.latest_epochs.items()),
            )
            for topic_index, topic, replica in _changed_replicas(request)
            if replica.HasField("led")
        ]
        final_starts = [
            FinalLogStart(
                uuid_from_pb(start.topic_id, "final_log_starts"),
                start.partition,
                start.leader_epoch,
                start.log_start_offset,
            )
            for start in request.final_log_starts
        ]
        revision = await self._clusters.report(
            checked_cluster_id(report.cluster_id),
            report.broker_id,
            topic_ids,
            report.SerializeToString(),
            led_partitions,
            final_starts=final_starts,
            rested_ms=_rest_ms(request.rested_ms),
            previous_revision=request.previous_revision,
            has_authorizer=report.has_authorizer if report.HasField("has_authorizer") else None,
        )
        return pb.ReportKafkaBrokerResponse(revision=revision)

    async def ReportKafkaBrokerUnchanged(
        self, request: pb.ReportKafkaBrokerUnchangedRequest, context: object
    ) -> pb.ReportKafkaBrokerUnchangedResponse:
        """Renews a broker's stored report. `is_known` is false if the revision does not match."""
        is_known = await self._clusters.report_unchanged(
            checked_cluster_id(request.cluster_id),
            request.broker_id,
            request.revision,
            rested_ms=_rest_ms(request.rested_ms),
        )
        return pb.ReportKafkaBrokerUnchangedResponse(is_known=is_known)

    async def ClaimKafkaTopics(
        self, request: pb.ClaimKafkaTopicsRequest, context: object
    ) -> pb.ClaimKafkaTopicsResponse:
        REQUEST_PARTITIONS.check(len(request.topic_ids))
        topic_ids = [uuid_from_pb(topic_id, "topic_ids") for topic_id in request.topic_ids]
        owners = await self._clusters.claim(checked_cluster_id(request.cluster_id), topic_ids)
        return pb.ClaimKafkaTopicsResponse(other_owners=owners)

    async def RecordEmptyTransactionIndexes(
        self, request: pb.RecordEmptyTransactionIndexesRequest, context: object
    ) -> pb.RecordEmptyTransactionIndexesResponse:
        REQUEST_PARTITIONS.check(len(request.segment_ids))
        ids = [uuid_from_pb(segment_id, "segment_ids") for segment_id in request.segment_ids]
        await self._clusters.record_empty_indexes(checked_cluster_id(request.cluster_id), ids)
        return pb.RecordEmptyTransactionIndexesResponse()

    async def ListKafkaBrokers(
        self, request: pb.ListKafkaBrokersRequest, context: object
    ) -> AsyncIterator[pb.ListKafkaBrokersResponse]:
        async for broker in self.brokers():
            yield broker

    async def ListKafkaTopics(
        self, request: pb.ListKafkaTopicsRequest, context: object
    ) -> AsyncIterator[pb.ListKafkaTopicsResponse]:
        check_topic_names(request.topic)
        async for page in self._clusters.topics(request.topic, with_counts=request.with_counts):
            yield pb.ListKafkaTopicsResponse(
                topics=[pb.KafkaTopic(**topic._asdict()) for topic in page]
            )

    async def ForgetKafkaBrokers(
        self, request: pb.ForgetKafkaBrokersRequest, context: object
    ) -> pb.ForgetKafkaBrokersResponse:
        """Removes one broker's report or, without a broker id, a cluster's reports and claims."""
        broker_id = request.broker_id if request.HasField("broker_id") else None
        brokers, topics = await self._clusters.forget(
            checked_cluster_id(request.cluster_id), broker_id
        )
        return pb.ForgetKafkaBrokersResponse(broker_ids=brokers, released_topics=topics)

    async def brokers(self) -> AsyncIterator[pb.ListKafkaBrokersResponse]:
        """The responses of `ListKafkaBrokers`."""
        async for received in self._clusters.reports():
            yield pb.ListKafkaBrokersResponse(
                report=pb.KafkaBrokerReport.FromString(received.report),
                age_ms=received.age_ms,
                other_owners=received.other_owners,
            )


def _rest_ms(stated_ms: int) -> int:
    """Clamps the time that a broker says it has paused between two reports."""
    return min(max(0, stated_ms), _MAX_REST_MS)


def _changed_replicas(
    request: pb.ReportKafkaBrokerRequest,
) -> Iterator[tuple[int, pb.ReportedTopic, pb.ReportedReplica]]:
    """Yields `(topic index, topic, replica)` for the replicas that may differ from the stored report.

    Without a `previous_revision`, those are all replicas. Otherwise they are the ones that
    `changed_leaders` names by their indexes in the report.
    """
    topics = request.report.topics
    if not request.previous_revision:
        for index, topic in enumerate(topics):
            yield from ((index, topic, replica) for replica in topic.replicas)
        return
    for indexes in request.changed_leaders:
        if indexes.topic >= len(topics) or indexes.replica >= len(topics[indexes.topic].replicas):
            raise InvalidRequestError("changed_leaders names a replica that is not in the report")
        yield indexes.topic, topics[indexes.topic], topics[indexes.topic].replicas[indexes.replica]


def checked_cluster_id(text: str) -> str:
    """Returns a cluster id after checking that it can be stored. Kafka accepts any text as one."""
    KAFKA_CLUSTER_ID.check(len(text))
    if not text or "\0" in text:
        raise InvalidRequestError("cluster_id must not be empty or contain NUL")
    return text
