"""Moves the segment metadata of broker nodes between PostgreSQL and their metadata topic.

An export moves it to the topic, and an import to PostgreSQL. The source is closed to writes, copied
and counted, and only then is the cluster switched. An interrupted move can be repeated. `tip` is a
user partition (a `TopicIdPartition`), and a `CommandLog` reads and writes the topic.
"""

import asyncio
from collections.abc import Mapping

from aquifer.metadata.v1 import metadata_topic_record_pb2 as record_pb
from aquifer.metadata.v1 import metadata_topic_service_pb2 as pb
from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as log_pb
from aquifer_client.topic_metadata.command_log import CommandLog
from aquifer_client.topic_metadata.config import TopicManagerConfig
from aquifer_client.topic_metadata.partition_view import PAGE_SIZE, PartitionView
from aquifer_core.cluster_metadata.metadata_topic import (
    STATE_CACHE_S,
    TopicState,
    state_of,
    wrong_backend,
)
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.errors import ConcurrentUpdateError, UnavailableError
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc import convert
from aquifer_rpc.convert.cluster import new_topic_to_pb

from aquifer_admin.cluster.lookup import partitions_of
from aquifer_admin.metadata_topic.state import read_topic_in_use, set_state
from aquifer_admin.services.metadata import Metadata


class ClusterMove:
    """Moves the broker nodes' segment metadata.

    Both directions return the number of segments to move, by partition. Without `write`, they only
    count.
    """

    def __init__(
        self, metadata: Metadata, client: Mapping[str, str], topic: Mapping[str, object]
    ) -> None:
        """Builds the configuration for access to the metadata topic.

        Args:
            client: `bootstrap.servers` and security properties.
            topic: The topic-based manager's `topic.*` settings, without that prefix. A value of
                None selects the default.
        """
        self._metadata = metadata
        self._config = TopicManagerConfig.parse(
            {
                "consume.wait.ms": str(max(1, round(metadata.timeout_s * 1000))),
                **{f"common.client.{key}": value for key, value in client.items()},
                **{f"topic.{key}": str(value) for key, value in topic.items() if value is not None},
            }
        )

    async def to_topic(self, *, write: bool) -> dict[TopicIdPartition, int]:
        """Exports the segments, switches the cluster to the topic, and clears them in PostgreSQL.

        If the cluster already uses the topic, only the clearing is repeated, and no counts are
        returned.
        """
        topic = await read_topic_in_use(self._metadata)
        counts: dict[TopicIdPartition, int] = {}
        if state_of(topic) is TopicState.IMPORTING:
            raise wrong_backend(
                "an import is unfinished; run `aquifer metadata import --apply --bootstrap-server HOST:PORT` first"
            )
        if topic is not None and state_of(topic) is not TopicState.EXPORTING:
            # The cluster already uses the topic, so there is nothing to export.
            self._config.check_matches(topic)
        elif write:
            topic, counts = await self._export()
        else:
            for tip in await self._partitions():
                counts[tip] = (await self._summary(tip)).segments
        if write and topic is not None:
            # A request without segments removes the partition's segments from PostgreSQL.
            for tip in await self._partitions():
                await self._metadata.replace_partition_metadata.send(
                    _replace_request(topic, TopicState.ACTIVE, tip)
                )
        return counts

    async def to_postgresql(self, *, write: bool) -> dict[TopicIdPartition, int]:
        """Imports the segments, and switches the cluster to PostgreSQL.

        If the topic has not become active yet, as in an unfinished export, it is only retired.
        """
        if (topic := await read_topic_in_use(self._metadata)) is None:
            return {}
        if (state := state_of(topic)) in (TopicState.NEW, TopicState.EXPORTING):
            if write:
                await set_state(self._metadata, topic, state, TopicState.RETIRED)
            return {}
        async with CommandLog(self._metadata.channel, self._config, state) as log:
            counts = await self._count(log)  # an unreadable topic fails before anything changes
            if not write:
                return counts
            await set_state(self._metadata, topic, TopicState.ACTIVE, TopicState.IMPORTING)
            log.state = TopicState.IMPORTING
            # A seal command closes the topic to all later writes, so the second count is final.
            await log.broadcast(topic, record_pb.COMMAND_KIND_SEAL)
            counts = await self._count(log)
            for tip in counts:
                await self._import_partition(log, topic, tip)
        checksum = sum(counts.values())
        await set_state(self._metadata, topic, TopicState.IMPORTING, TopicState.RETIRED, checksum)
        return counts

    async def _export(self) -> tuple[TopicInfo, dict[TopicIdPartition, int]]:
        """Closes PostgreSQL to segment writes, copies all partitions to the topic, and activates it.

        Returns the topic, and the number of exported segments by partition.
        """
        await self._metadata.begin_metadata_export(topic=new_topic_to_pb(self._config.new_topic()))
        if (topic := await read_topic_in_use(self._metadata)) is None:
            raise ConcurrentUpdateError("the export was cancelled")
        # Every replica of the metadata service must notice that PostgreSQL is closed to writes.
        await asyncio.sleep(STATE_CACHE_S)
        partitions = await self._partitions()
        async with CommandLog(self._metadata.channel, self._config, TopicState.EXPORTING) as log:
            # Each partition of the topic starts with a header, whose absence would show data loss.
            await log.broadcast(topic, record_pb.COMMAND_KIND_HEADER)
            counts = {
                tip: await self._export_partition(log, tip, partition.leader_epoch)
                for tip, partition in partitions.items()
            }
        # The checksum lets the metadata service detect a partition that changed during the export.
        checksum = sum(partition.version for partition in partitions.values()) % 2**63
        await set_state(self._metadata, topic, TopicState.EXPORTING, TopicState.ACTIVE, checksum)
        return topic, counts

    async def _export_partition(
        self, log: CommandLog, tip: TopicIdPartition, leader_epoch: int
    ) -> int:
        """Writes a partition's segments and then its offsets to the topic; returns the segment count.

        Raises:
            ConcurrentUpdateError: The topic then has another number of segments than PostgreSQL
                had.
        """
        summary = await self._summary(tip)
        where = convert.tip_to_pb(tip)
        pages = await self._metadata.list_remote_log_segments(topic_id_partition=where)
        segments = [segment for page in pages for segment in page.segments]
        # Each record of the topic is a command, with or without a segment. There is one `restore`
        # command per segment, and then one `offsets` command for the partition.
        restore = record_pb.MetadataCommand(
            kind=record_pb.COMMAND_KIND_RESTORE, reason="exported from PostgreSQL"
        )
        offsets = record_pb.MetadataCommand(
            kind=record_pb.COMMAND_KIND_OFFSETS,
            topic_id_partition=where,
            leader_epoch=leader_epoch,
            highest_offsets={row.leader_epoch: row.offset for row in summary.highest_offsets},
        )
        if summary.HasField("earliest_log_offset"):
            offsets.earliest_log_offset = summary.earliest_log_offset
        for start in range(0, len(segments), PAGE_SIZE):
            page = segments[start : start + PAGE_SIZE]
            await log.write(tip, *((restore, segment) for segment in page))
        await log.write(tip, (offsets, None))
        if (await log.read(tip, PartitionView.summary)).segments != summary.segments:
            raise ConcurrentUpdateError(f"{tip} changed during the export; run the command again")
        return len(segments)

    async def _import_partition(
        self, log: CommandLog, topic: TopicInfo, tip: TopicIdPartition
    ) -> None:
        """Replaces a partition's offsets and segments in PostgreSQL with those in the topic."""
        send = self._metadata.replace_partition_metadata.send
        summary = await log.read(tip, PartitionView.summary)
        request = _replace_request(topic, TopicState.IMPORTING, tip)
        request.highest_offsets.update(summary.highest_offsets)
        if summary.earliest_log_offset is not None:
            request.earliest_log_offset = summary.earliest_log_offset
        # A request without segments removes the partition's old segments, and sets its offsets.
        await send(request)
        async for segments in log.pages(tip):
            request = _replace_request(topic, TopicState.IMPORTING, tip)
            request.segments.extend(map(convert.segment_metadata_to_pb, segments))
            await send(request)

    async def _count(self, log: CommandLog) -> dict[TopicIdPartition, int]:
        """Returns the number of segments in the metadata topic for each partition to import.

        A partition that PostgreSQL knows is included even if it has no segments.
        """
        in_database = await self._partitions()
        topics = (await self._metadata.snapshot()).topics
        existing = {partition for topic in topics for partition in partitions_of(topic)}
        counts = {tip: await _count_segments(log, tip) for tip in existing.union(in_database)}
        return {tip: count for tip, count in counts.items() if count or tip in in_database}

    async def _partitions(self) -> dict[TopicIdPartition, pb.ListClusterPartitionsResponse]:
        listing = await self._metadata.list_cluster_partitions()
        return {convert.tip_from_pb(response.topic_id_partition): response for response in listing}

    async def _summary(self, tip: TopicIdPartition) -> log_pb.PartitionSummary:
        request = log_pb.SummarizePartitionsRequest()
        request.partitions.add(topic_id_partition=convert.tip_to_pb(tip))
        return (await self._metadata.summarize_partitions.send(request)).partitions[0]


async def _count_segments(log: CommandLog, tip: TopicIdPartition) -> int:
    """Returns the number of a partition's segments in the metadata topic.

    A read that times out is repeated for as long as the replay of the topic makes progress.
    """
    while True:
        before = log.records_read
        try:
            return (await log.read(tip, PartitionView.summary)).segments
        except UnavailableError:
            if log.records_read == before:
                raise


def _replace_request(
    topic: TopicInfo, state: TopicState, tip: TopicIdPartition
) -> pb.ReplacePartitionMetadataRequest:
    return pb.ReplacePartitionMetadataRequest(
        topic_id=str(topic.topic_id),
        expected_state=state,
        topic_id_partition=convert.tip_to_pb(tip),
    )
