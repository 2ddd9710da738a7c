"""Clients of the source cluster's services, and of the read replica's own metadata service.

The *source* is the cluster whose tiered records the read replica serves.
"""

import asyncio
from collections.abc import Iterable, Sequence
from typing import Final

from aquifer.metadata.v1 import read_replica_service_pb2 as pb
from aquifer_client.services.health import HealthClient
from aquifer_client.services.manager import ManagerServiceClient
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core.cluster_metadata.read_replica import (
    EpochFloor,
    SourceChanges,
    SourceRange,
    SourceTopic,
    SourceTopics,
)
from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.channel import Channel
from aquifer_rpc.convert import tip_from_pb, tip_to_pb
from aquifer_rpc.convert.read_replica import source_topic_from_pb, source_topic_to_pb
from aquifer_rpc.kafka_reports import replicas_of

from aquifer_broker.hosting.source_log import MeasuredEnd

_DEADLINE_S: Final = 10.0
_ENDS_DEADLINE_S: Final = 4.0
_ALTER_DEADLINE_S: Final = 30.0

LogEnds = dict[tuple[str, int], int]
"""Log end offsets by topic id and partition."""


class SourceClient:
    """The client of the source cluster's metadata service and managers. It never calls the source's brokers."""

    def __init__(self, metadata: Channel, managers: Sequence[Channel]) -> None:
        """Each of `managers` leads to one manager, since each knows only its own brokers."""
        self._metadata = MetadataServiceClient(metadata, deadline_s=_DEADLINE_S)
        self._managers = [
            ManagerServiceClient(channel, deadline_s=_DEADLINE_S) for channel in managers
        ]

    async def topics(self, cluster_id: str) -> SourceTopics:
        """Lists the tiered topics of the source cluster, from one snapshot."""
        pages = await self._metadata.list_source_topics.retrying(False)(cluster_id=cluster_id)
        topics = tuple(source_topic_from_pb(topic) for page in pages for topic in page.topics)
        return SourceTopics(pages[0].cluster_id, pages[0].apache_kafka, topics)

    async def ranges(
        self, partitions: Sequence[TopicIdPartition], *, retry: bool = True
    ) -> list[SourceRange]:
        """Returns the range of tiered offsets that may be served, for each partition in order."""
        return await self._metadata.source_ranges(partitions, retry=retry)

    async def changes(self, cursor: int) -> SourceChanges:
        """Returns the partitions whose tiered range may have changed since `cursor`."""
        return await self._metadata.source_changes(cursor, retry=False)

    async def measured_ends(
        self, partitions: Sequence[TopicIdPartition], reported_within_s: float
    ) -> list[tuple[TopicIdPartition, MeasuredEnd]]:
        """Returns the source's log end offsets of at most 2,000 partitions.

        If the source is Apache Kafka, its brokers report their log ends to its metadata service,
        and only reports of the last `reported_within_s` count. If the source consists of broker
        nodes, its managers ask the leaders. This call asks the metadata service and all managers at
        once. If one of them fails, its partitions are missing from the result.
        """
        asked_s = asyncio.get_running_loop().time()

        async def of_kafka() -> list[tuple[TopicIdPartition, MeasuredEnd]]:
            """Returns the log ends that Apache Kafka's brokers have reported."""
            describe = self._metadata.describe_source_ends.within(_ENDS_DEADLINE_S).retrying(False)
            response = await describe(
                topic_ids=[str(tip.topic_id) for tip in partitions],
                partitions=[tip.partition for tip in partitions],
                received_within_ms=int(1000 * reported_within_s),
            )
            return [
                (
                    partitions[end.index],
                    MeasuredEnd(end.leader_epoch, end.log_end_offset, asked_s - end.age_ms / 1000),
                )
                for end in response.ends
            ]

        async def of_nodes(
            manager: ManagerServiceClient,
        ) -> list[tuple[TopicIdPartition, MeasuredEnd]]:
            """Returns the log ends that one manager gets from its broker nodes."""
            response = await manager.describe_log_ends.within(_ENDS_DEADLINE_S).retrying(False)(
                partitions=map(tip_to_pb, partitions)
            )
            return [
                (
                    tip_from_pb(end.topic_id_partition),
                    MeasuredEnd(end.leader_epoch, end.log_end_offset, asked_s),
                )
                for end in response.ends
            ]

        ends = []
        for answer in await asyncio.gather(
            of_kafka(), *map(of_nodes, self._managers), return_exceptions=True
        ):
            if not isinstance(answer, BaseException):
                ends += answer
            elif not isinstance(answer, AquiferError):
                raise answer
        return ends

    async def kafka_log_ends(self, cluster_id: str) -> LogEnds:
        """Returns each partition's highest log end offset in the last reports of Kafka's brokers."""
        ends: LogEnds = {}
        async with self._metadata.list_kafka_brokers.open() as stream:
            async for broker in stream:
                if broker.report.cluster_id != cluster_id:
                    continue
                for replica in replicas_of(broker):
                    key = replica.topic.topic_id, replica.state.partition
                    ends[key] = max(ends.get(key, 0), replica.state.log_end_offset)
        return ends

    async def node_log_ends(self) -> LogEnds:
        """Returns the log end offsets of the source's broker nodes, as the managers last saw them.

        Partitions without a leader are missing.

        Raises:
            AquiferError: No manager responds, so no record can be read either.
        """
        ends: LogEnds = {}
        failures = []
        for manager in self._managers:
            try:
                async for state in manager.partition_states(retry=False):
                    if state.leader and state.log_end_offset >= 0:
                        where = state.topic_id_partition
                        ends[where.topic_id, where.partition] = state.log_end_offset
            except AquiferError as error:
                failures.append(error)
        if len(failures) == len(self._managers):
            raise failures[0]
        return ends


async def check_storage(channels: Sequence[Channel]) -> None:
    """Returns if one of the source's storage services is ready, or if there is none to ask.

    Raises:
        AquiferError: None is reachable and ready.
    """
    failure: AquiferError | None = None
    for channel in channels:
        try:
            if await HealthClient(channel, deadline_s=_DEADLINE_S).is_serving():
                return
            failure = UnavailableError(
                "it is not ready, as when its object store is down, refuses it or is not the source's"
            )
        except AquiferError as error:
            failure = error
    if failure is not None:
        raise failure


class ReadReplicaClient:
    """Client of `ReadReplicaService`."""

    def __init__(self, channel: Channel) -> None:
        self._metadata = MetadataServiceClient(channel, deadline_s=_DEADLINE_S)

    async def source(self) -> str:
        """The cluster that the database follows; empty if none."""
        response = await self._metadata.describe_read_replica()
        return response.source_cluster_id

    async def bind(self, source_cluster_id: str) -> None:
        """Dedicates an unused database to a read replica of the given cluster."""
        await self._metadata.bind_read_replica(source_cluster_id=source_cluster_id)

    async def alter(
        self,
        broker_epoch: int,
        *,
        removed: Iterable[KafkaUuid] = (),
        topics: Iterable[SourceTopic] = (),
        floors: Iterable[EpochFloor] = (),
    ) -> int:
        """Changes the read replica's topics, and returns the resulting cluster metadata version.

        `removed` are deleted, and `topics` are added or extended. `floors` raise the leader epochs
        of partitions to at least the given values.
        """
        response = await self._metadata.alter_replica_topics.within(_ALTER_DEADLINE_S)(
            broker_epoch=broker_epoch,
            removed_topic_ids=map(str, removed),
            topics=map(source_topic_to_pb, topics),
            floors=[
                pb.EpochFloor(topic_id=str(topic_id), partition=partition, leader_epoch=epoch)
                for topic_id, partition, epoch in floors
            ],
        )
        return response.version

    async def report(self, report: pb.ReadReplicaReport) -> None:
        """Replaces the stored report of how far the read replica lags behind its source."""
        await self._metadata.report_read_replica(report=report)
