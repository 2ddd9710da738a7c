"""gRPC adapters of ReplicaSourceService and ReadReplicaService.

A read replica is a cluster that serves the tiered records of another cluster, its *source*. The
first service runs at the source, and the second at the read replica.
"""

from collections.abc import AsyncIterator, Iterator, Mapping
from typing import Final

from aquifer.metadata.v1 import read_replica_service_pb2 as pb
from aquifer.metadata.v1.kafka_cluster_service_pb2 import KafkaBrokerReport, ReportedReplica
from aquifer.metadata.v1.read_replica_service_pb2_grpc import (
    ReadReplicaServiceServicer,
    ReplicaSourceServiceServicer,
)
from aquifer_core.bounds.services import REQUEST_PARTITIONS, SOURCE_RANGES
from aquifer_core.cluster_metadata.read_replica import EpochFloor
from aquifer_core.errors import InvalidRequestError
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.convert import uuid_from_pb
from aquifer_rpc.convert.read_replica import (
    source_range_to_pb,
    source_topic_from_pb,
    source_topic_to_pb,
)
from aquifer_rpc.replica_reports import source_findings
from aquifer_rpc.telemetry.findings import FindingsGauge

from aquifer_metadata.domain.read_replica import ports
from aquifer_metadata.domain.topic_names import check_topic_name
from aquifer_metadata.servicer.kafka_cluster_servicer import checked_cluster_id

_PAGE: Final = 1000
_MAX_EPOCH: Final = 1 << 30


class ReplicaSourceServicer(ReplicaSourceServiceServicer):
    """Serves `ReadReplicaSource`."""

    def __init__(self, source: ports.ReadReplicaSource) -> None:
        self._source = source

    async def ListSourceTopics(
        self, request: pb.ListSourceTopicsRequest, context: object
    ) -> AsyncIterator[pb.ListSourceTopicsResponse]:
        """Streams a cluster's tiered topics in pages. Even without topics, one page names the cluster."""
        source = await self._source.topics(
            request.cluster_id and checked_cluster_id(request.cluster_id)
        )
        for start in range(0, len(source.topics) or 1, _PAGE):
            yield pb.ListSourceTopicsResponse(
                cluster_id=source.cluster_id,
                apache_kafka=source.is_apache_kafka,
                topics=map(source_topic_to_pb, source.topics[start : start + _PAGE]),
            )

    async def DescribeSourceRanges(
        self, request: pb.DescribeSourceRangesRequest, context: object
    ) -> pb.DescribeSourceRangesResponse:
        ranges = await self._source.ranges(_partitions_of(request))
        return pb.DescribeSourceRangesResponse(ranges=map(source_range_to_pb, ranges))

    async def ListSourceChanges(
        self, request: pb.ListSourceChangesRequest, context: object
    ) -> pb.ListSourceChangesResponse:
        """Lists the partitions whose tiered range may have changed since a cursor, as parallel lists.

        With `everything`, any partition may have changed.
        """
        cursor, changed = await self._source.changes(request.cursor)
        return pb.ListSourceChangesResponse(
            cursor=cursor,
            everything=changed is None,
            topic_ids=[str(topic_id) for topic_id, _ in changed or ()],
            partitions=[number for _, number in changed or ()],
        )

    async def DescribeSourceEnds(
        self, request: pb.DescribeSourceEndsRequest, context: object
    ) -> pb.DescribeSourceEndsResponse:
        """Returns the log ends that Apache Kafka's leaders have recently reported for some partitions.

        Each end names its partition by the index in the request.
        """
        wanted = _partitions_of(request)
        indexes = {
            (str(topic_id), number): index for index, (topic_id, number) in enumerate(wanted)
        }
        reports = await self._source.recent_reports(
            list({topic_id for topic_id, _ in wanted}), request.received_within_ms
        )
        return pb.DescribeSourceEndsResponse(
            ends=[end for report in reports for end in _ends_in(report, indexes)]
        )


def _partitions_of(
    request: pb.DescribeSourceRangesRequest | pb.DescribeSourceEndsRequest,
) -> list[tuple[KafkaUuid, int]]:
    """Returns a request's parallel lists as pairs of topic id and partition number."""
    SOURCE_RANGES.check(len(request.topic_ids))
    if len(request.topic_ids) != len(request.partitions):
        raise InvalidRequestError("topic_ids and partitions must have the same length")
    ids = {topic_id: uuid_from_pb(topic_id, "topic_ids") for topic_id in set(request.topic_ids)}
    return list(zip(map(ids.__getitem__, request.topic_ids), request.partitions, strict=True))


def _ends_in(
    recent: ports.RecentReport, indexes: Mapping[tuple[str, int], int]
) -> Iterator[pb.SourceEnd]:
    """Yields the log ends in a broker's report, for the wanted partitions that the broker leads.

    `indexes` maps each wanted topic id and partition number to its index in the request.
    """
    report = KafkaBrokerReport.FromString(recent.report)
    cluster_topic_ids = set(map(str, recent.topic_ids))
    if report.stopped:
        return  # The last report of a stopping broker only repeats earlier values.
    for topic in report.topics:
        if topic.topic_id not in cluster_topic_ids:
            continue  # The topic is not wanted, or belongs to another cluster.
        for replica in topic.replicas:
            index = indexes.get((topic.topic_id, replica.partition))
            if index is not None and _has_leaders_end(replica):
                yield pb.SourceEnd(
                    index=index,
                    leader_epoch=replica.led.leader_epoch,
                    log_end_offset=replica.log_end_offset,
                    age_ms=recent.age_ms,
                )


def _has_leaders_end(replica: ReportedReplica) -> bool:
    """Returns whether a replica leads, and its log end was measured.

    The plugin reports the end 0 if it cannot read Kafka's gauge. So 0 is believed only if the log
    shows no sign of records.
    """
    shows_records = replica.led.active_offset or replica.led.local_only_bytes
    is_end_measured = replica.log_end_offset != 0 or not shows_records
    return replica.HasField("led") and is_end_measured


class ReadReplicaServicer(ReadReplicaServiceServicer):
    """Serves `ReadReplicaStore`."""

    def __init__(self, store: ports.ReadReplicaStore) -> None:
        self._store = store
        self._findings: FindingsGauge | None = None

    async def BindReadReplica(
        self, request: pb.BindReadReplicaRequest, context: object
    ) -> pb.BindReadReplicaResponse:
        await self._store.bind(checked_cluster_id(request.source_cluster_id))
        return pb.BindReadReplicaResponse()

    async def AlterReplicaTopics(
        self, request: pb.AlterReplicaTopicsRequest, context: object
    ) -> pb.AlterReplicaTopicsResponse:
        """Removes, adds and extends the read replica's topics, and returns the cluster version.

        `floors` are the lowest leader epochs that partitions may have.
        """
        topics = list(map(source_topic_from_pb, request.topics))
        for topic in topics:
            check_topic_name(topic.name)
            if topic.partitions < 1 or not 0 <= topic.leader_epoch < _MAX_EPOCH:
                raise InvalidRequestError(f"{topic.name} has no partition, or an invalid epoch")
        REQUEST_PARTITIONS.check(sum(topic.partitions for topic in topics))
        version = await self._store.alter(
            request.broker_epoch,
            [uuid_from_pb(topic_id, "removed_topic_ids") for topic_id in request.removed_topic_ids],
            topics,
            [
                EpochFloor(
                    uuid_from_pb(floor.topic_id, "floors"), floor.partition, floor.leader_epoch
                )
                for floor in request.floors
            ],
        )
        return pb.AlterReplicaTopicsResponse(version=version)

    async def ReportReadReplica(
        self, request: pb.ReportReadReplicaRequest, context: object
    ) -> pb.ReportReadReplicaResponse:
        await self._store.report(request.report.SerializeToString())
        return pb.ReportReadReplicaResponse()

    async def DescribeReadReplica(
        self, request: pb.DescribeReadReplicaRequest, context: object
    ) -> pb.DescribeReadReplicaResponse:
        return await self._described()

    async def record_findings(self) -> None:
        """Updates the gauge of findings. Other clusters' managers do that, but a read replica has no manager."""
        if (state := await self._described()).source_cluster_id:
            self._findings = self._findings or FindingsGauge()
            self._findings.record(source_findings(state))

    async def _described(self) -> pb.DescribeReadReplicaResponse:
        state = await self._store.state()
        return pb.DescribeReadReplicaResponse(
            source_cluster_id=state.source_cluster_id,
            report=pb.ReadReplicaReport.FromString(state.report),
            age_ms=state.age_ms,
        )
