"""The typed client of the metadata service."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Sequence
from contextlib import aclosing
from enum import IntEnum
from itertools import batched
from operator import attrgetter
from typing import Final, NamedTuple

from aquifer.metadata.v1 import audit_service_pb2 as audit_pb
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1 import group_state_service_pb2 as groups_pb
from aquifer.metadata.v1.cluster_recovery_service_pb2 import (
    RestoreClusterRequest,
    RestoreClusterResponse,
)
from aquifer.metadata.v1.remote_log_metadata_service_pb2 import RecordSegmentDeletionsRequest
from aquifer_core.bounds.services import SOURCE_RANGES
from aquifer_core.capabilities.bulk_deletion import DeletionStep
from aquifer_core.capabilities.task_pauses import TaskPause
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.cluster_metadata.groups import ShareState
from aquifer_core.cluster_metadata.read_replica import SourceChanges, SourceRange
from aquifer_core.cluster_metadata.topology import (
    ConfigChange,
    GroupOffset,
    NewPartitions,
    NewTopic,
    PartitionResult,
    TopicResult,
)
from aquifer_core.cluster_metadata.wal import WalFile
from aquifer_core.errors import UnavailableError
from aquifer_core.health.bounds import Declaration
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.journal.store import Shards
from aquifer_core.metadata_manager import SegmentEvent
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_rpc import convert
from aquifer_rpc.cluster_parts import watch_request, whole_changes
from aquifer_rpc.convert.cluster import (
    config_change_to_pb,
    group_offset_from_pb,
    new_partitions_to_pb,
    new_topic_to_pb,
    partition_result_from_pb,
    topic_result_from_pb,
)
from aquifer_rpc.convert.group import share_state_from_pb
from aquifer_rpc.convert.health import gap_to_pb
from aquifer_rpc.convert.journal import shards_from_pb
from aquifer_rpc.convert.read_replica import source_range_from_pb
from aquifer_rpc.convert.wal import file_from_pb
from aquifer_rpc.group_pages import PAGE_SIZE

from aquifer_client.services.metadata_rpcs import MetadataRpcs
from aquifer_client.services.paging import read_pages

_GAPS_PER_REQUEST: Final = 10_000


class ConfigResource(IntEnum):
    """Configuration resource type, with the protobuf enum's values."""

    TOPIC = 1
    BROKER = 2


class Configs(NamedTuple):
    """The explicitly set configs of a topic or broker.

    Attributes:
        omitted: The number of further configs for which the response had no room.
        topic_defaults: In the description of a broker, the topic defaults in its file; None if its
            registration has none. For the empty name, they are the defaults of new topics.
    """

    values: dict[str, str]
    omitted: int
    topic_defaults: dict[str, str] | None = None


class Reassignment(NamedTuple):
    """New replicas for a partition; none cancel a reassignment. A topic in the trash needs its id."""

    topic: str
    partition: int
    replicas: Sequence[int]
    hidden_topic_id: str = ""


class MetadataServiceClient(MetadataRpcs):
    """The RPCs of the metadata service, and operations on them that use the values of `aquifer_core`."""

    # The cluster

    def cluster_changes(
        self,
        from_version: int = 0,
        *,
        with_hidden: bool = False,
        deadline_s: float | None = None,
        on_part: Callable[[], None] | None = None,
    ) -> AsyncGenerator[pb.WatchClusterMetadataResponse]:
        """Yields the changes of the cluster metadata after a version. Closing the generator ends the watch.

        A change that the service sends in several messages is joined into one.

        Args:
            with_hidden: Include the topics in the trash.
            on_part: Called for each message that is not the last of its change.
        """
        request = watch_request(from_version, with_hidden=with_hidden)
        return whole_changes(self._watch_cluster_metadata.within(deadline_s).send(request), on_part)

    async def snapshot_message(
        self, *, with_hidden: bool = False
    ) -> pb.WatchClusterMetadataResponse:
        """Returns the state of the cluster as a protobuf message.

        It is left unconverted, because converting 100,000 partitions takes a second.
        """
        async with aclosing(self.cluster_changes(with_hidden=with_hidden)) as changes:
            async for change in changes:
                if change.HasField("snapshot"):
                    return change
        raise self.located(UnavailableError("the watch ended before the snapshot"))

    async def create_topics(
        self,
        topics: Iterable[NewTopic],
        *,
        validate_only: bool = False,
        unchecked_id: str | None = None,
    ) -> list[TopicResult]:
        """Creates topics, and returns one result for each. It is not idempotent, and so not retried.

        With `unchecked_id`, the first of `topics` gets that topic id instead of a new one. The id
        is the user's raw text, which only the service validates.
        """
        messages = list(map(new_topic_to_pb, topics))
        if unchecked_id is not None:
            messages[0].topic_id = unchecked_id
        response = await self._create_topics(topics=messages, validate_only=validate_only)
        return list(map(topic_result_from_pb, response.results))

    async def delete_topics(
        self, names: Iterable[str] = (), topic_ids: Iterable[KafkaUuid | str] = ()
    ) -> list[TopicResult]:
        """Deletes topics, and returns the results for the names and then for the ids. It is not retried."""
        response = await self._delete_topics(names=names, topic_ids=map(str, topic_ids))
        return list(map(topic_result_from_pb, response.results))

    async def create_partitions(
        self, topics: Iterable[NewPartitions], *, validate_only: bool = False
    ) -> list[TopicResult]:
        """Adds partitions to topics, and returns one result for each topic. It is not retried."""
        response = await self._create_partitions(
            topics=map(new_partitions_to_pb, topics), validate_only=validate_only
        )
        return list(map(topic_result_from_pb, response.results))

    async def alter_configs(
        self,
        resource: ConfigResource,
        name: str,
        changes: Iterable[ConfigChange],
        *,
        validate_only: bool = False,
    ) -> Configs:
        """Applies changes atomically, and returns the configs after them.

        `name` is a topic's name or a broker's id. An empty one stands for all brokers.
        """
        response = await self._alter_configs(
            resource_type=pb.ConfigResourceType.ValueType(resource),
            resource_name=name,
            changes=map(config_change_to_pb, changes),
            validate_only=validate_only,
        )
        return Configs(dict(response.configs), response.omitted_configs)

    async def describe_configs(self, resource: ConfigResource, name: str) -> Configs:
        """Returns the explicitly set configs of a topic or broker.

        `name` is a topic's name or a broker's id. An empty name stands for all brokers.
        """
        response = await self._describe_configs(
            resource_type=pb.ConfigResourceType.ValueType(resource),
            resource_name=name,
            accepts_omissions=True,
        )
        has_defaults = response.HasField("topic_defaults")
        defaults = dict(response.topic_defaults.configs) if has_defaults else None
        return Configs(dict(response.configs), response.omitted_configs, defaults)

    async def elect_leaders(
        self, partitions: Iterable[tuple[str, int]], *, unclean: bool = False
    ) -> list[PartitionResult]:
        """Elects the preferred leaders of partitions, or any live replica, and returns one result for each."""
        response = await self._elect_leaders(
            partitions=partitions_to_pb(partitions), unclean=unclean, per_partition=True
        )
        return list(map(partition_result_from_pb, response.results))

    async def reassign(self, reassignments: Iterable[Reassignment]) -> list[PartitionResult]:
        """Starts or cancels reassignments, and returns one result for each."""
        response = await self._reassign_partitions(
            reassignments=[
                pb.PartitionReassignment(
                    topic=topic, partition=partition, replicas=replicas, hidden_topic_id=hidden_id
                )
                for topic, partition, replicas, hidden_id in reassignments
            ],
            per_partition=True,
        )
        return list(map(partition_result_from_pb, response.results))

    async def restore_cluster(
        self,
        options: RestoreClusterRequest,
        parts: Iterable[RestoreClusterRequest],
        deadline_s: float,
    ) -> RestoreClusterResponse:
        """Restores the cluster's metadata with one streamed call, and returns the response.

        The stream has the `options` first, and then `parts`: the pieces of a cluster manifest, and
        the hand-overs, which record where converted topics' logs begin in the journal.
        """

        async def requests() -> AsyncIterator[RestoreClusterRequest]:
            yield options
            for part in parts:
                yield part

        return await self._restore_cluster.within(deadline_s).send(requests())

    # Groups

    async def groups_with_offsets(self, topic: str = "") -> list[str]:
        """Lists the groups that have committed offsets in a topic, or in any, in order."""
        return await read_pages(
            lambda last: self.list_groups(topic=topic, page_size=PAGE_SIZE, after=last or ""),
            attrgetter("group_ids"),
        )

    async def groups_with_state(self, share_topic_id: str = "") -> list[str]:
        """Lists the ids of the groups whose members are stored.

        With `share_topic_id`, it instead lists the share groups that read the topic with that id.
        """
        return await read_pages(
            lambda last: self.list_group_states(
                share_topic_id=share_topic_id, page_size=PAGE_SIZE, after=last or ""
            ),
            attrgetter("group_ids"),
        )

    async def committed_offsets(
        self, group_id: str, partitions: Iterable[tuple[str, int]] = ()
    ) -> list[GroupOffset]:
        """Reads a group's offsets in some partitions, or in all if none is named."""

        async def read(some_partitions: Sequence[pb.TopicPartition]) -> list[pb.GroupOffset]:
            """Reads all pages of the group's offsets in `some_partitions`."""
            # `last` is the last offset of the previous page, or None for the first page.
            return await read_pages(
                lambda last: self.fetch_offsets(
                    group_id=group_id,
                    partitions=some_partitions,
                    page_size=PAGE_SIZE,
                    after=last and pb.TopicPartition(topic=last.topic, partition=last.partition),
                ),
                attrgetter("offsets"),
            )

        wanted = partitions_to_pb(partitions)
        offsets: list[GroupOffset] = []
        # A request names at most `PAGE_SIZE` partitions. If `wanted` is empty, `or 1` makes the
        # loop run once with an empty list, which asks for all partitions.
        for start in range(0, len(wanted) or 1, PAGE_SIZE):
            offsets += map(group_offset_from_pb, await read(wanted[start : start + PAGE_SIZE]))
        return offsets

    async def share_states(self, group_id: str) -> list[ShareState]:
        """Reads the state of a share group in each of its partitions."""
        # `last` is the last state of the previous page, or None for the first page.
        states: list[groups_pb.ShareState] = await read_pages(
            lambda last: self.list_share_states(
                group_id=group_id,
                page_size=PAGE_SIZE,
                after=last
                and groups_pb.ShareState(topic_id=last.topic_id, partition=last.partition),
            ),
            attrgetter("states"),
        )
        return list(map(share_state_from_pb, states))

    # The bounds of logs

    async def declare_log_starts(self, starts: Iterable[Declaration]) -> None:
        """Tells the metadata service the new log start offsets of partitions.

        Call it before the records below those offsets are deleted, so that the audit does not
        report the records as lost. `is_untiered` says that the log was not tiered at the deletion.
        """
        await self._declare_log_starts(
            starts=[
                audit_pb.LogStart(
                    topic_id=str(tip.topic_id),
                    partition=tip.partition,
                    offset=offset,
                    is_untiered=is_untiered,
                )
                for tip, offset, is_untiered in starts
            ]
        )

    async def accept_gaps(
        self, topic_id: str, gaps: Sequence[Gap], moved_partitions: Sequence[int] = ()
    ) -> None:
        """Accepts gaps in a topic as lost, which lets consumers skip their offsets.

        `moved_partitions` names partitions whose log start may have risen, or whose log end may
        have fallen, through a loss. Such losses are accepted first, and are not recorded as gaps.
        """
        if moved_partitions:
            await self._accept_gaps(topic_id=topic_id, moved_partitions=moved_partitions)
        for page in batched(gaps, _GAPS_PER_REQUEST, strict=False):
            await self._accept_gaps(topic_id=topic_id, gaps=map(gap_to_pb, page))

    async def source_ranges(
        self, partitions: Iterable[TopicIdPartition], *, retry: bool = True
    ) -> list[SourceRange]:
        """Returns the range of offsets that each partition has in remote segments.

        The ranges are in the order of `partitions`. Each request names as many partitions as the
        service's limit allows.
        """
        ranges: list[SourceRange] = []
        for page in batched(partitions, SOURCE_RANGES.most, strict=False):
            response = await self.describe_source_ranges.retrying(retry)(
                topic_ids=[str(tip.topic_id) for tip in page],
                partitions=[tip.partition for tip in page],
            )
            ranges += map(source_range_from_pb, response.ranges)
        return ranges

    async def source_changes(self, cursor: int, *, retry: bool = True) -> SourceChanges:
        """Names the partitions whose `source_ranges` may have changed since an earlier result's cursor."""
        response = await self.list_source_changes.retrying(retry)(cursor=cursor)
        changed = zip(map(KafkaUuid.parse, response.topic_ids), response.partitions, strict=True)
        return SourceChanges(response.cursor, None if response.everything else tuple(changed))

    # Segments

    async def segments(
        self, partition: TopicIdPartition, at_ms: int | None = None, segment_id: str | None = None
    ) -> list[RemoteLogSegmentMetadata]:
        """Lists a partition's remote segments, whatever their state, ordered by start offset.

        Args:
            at_ms: List the segments as they were at this past time. None means the present.
            segment_id: List only the segment with this id. None lists all segments.

        Raises:
            OffsetOutOfRangeError: The history does not reach back to `at_ms`.
        """
        tip = convert.tip_to_pb(partition)
        listing = (
            self.list_remote_log_segments.open(topic_id_partition=tip)
            if at_ms is None
            else self.list_remote_log_segments_at.open(topic_id_partition=tip, timestamp_ms=at_ms)
        )
        async with listing as pages:
            return [
                convert.segment_metadata_from_pb(message)
                async for page in pages
                for message in page.segments
                if segment_id in (None, message.segment_id.id)
            ]

    async def segment_history(self, segment_id: RemoteLogSegmentId) -> list[SegmentEvent]:
        """Lists a segment's state changes, oldest first. They outlast its deletion."""
        response = await self.get_segment_history(segment_id=convert.segment_id_to_pb(segment_id))
        return [convert.segment_event_from_pb(event, segment_id) for event in response.events]

    async def record_deletions(
        self, partition: TopicIdPartition, ids: Sequence[KafkaUuid], step: DeletionStep
    ) -> bool:
        """Records one step of deletion for several segments of a partition, in one call.

        Returns False, and changes nothing, if any of the segments cannot take the step. The caller
        then updates the segments one by one.
        """
        request = deletions_request(partition, ids, step)
        return (await self.record_segment_deletions.send(request)).is_recorded

    async def remote_partitions(self, topic: str) -> dict[TopicIdPartition, bool]:
        """Returns, for each tiered partition of any cluster, whether it has segments.

        It covers the topics named `topic`, or all topics if that is empty.
        """
        rows = await self.list_remote_partitions(topic=topic)
        return {convert.tip_from_pb(row.partition): row.has_segments for row in rows}

    async def pauses(self) -> list[TaskPause]:
        """Lists the stored pauses, including those of deleted topics."""
        pages = await self.list_task_pauses()
        return [convert.task_pause_from_pb(pause) for page in pages for pause in page.pauses]

    # Diskless topics

    async def wal_files(
        self, *, deletable: bool = False, with_pins: bool = False, deadline_s: float | None = None
    ) -> AsyncGenerator[WalFile]:
        """Yields the catalog's WAL files, or the deletable ones. `with_pins` adds their partitions."""
        listing = self.list_wal_files.within(deadline_s)
        async with listing.open(deletable=deletable, with_pins=with_pins) as responses:
            async for response in responses:
                yield file_from_pb(response.file)

    async def shards(self, deadline_s: float | None = None) -> Shards:
        """Describes the journal's shards."""
        return shards_from_pb((await self.describe_shards.within(deadline_s)()).shards)


def deletions_request(
    partition: TopicIdPartition, ids: Sequence[KafkaUuid], step: DeletionStep
) -> RecordSegmentDeletionsRequest:
    """Builds the request that records one step of deletion for segments of a partition."""
    return RecordSegmentDeletionsRequest(
        topic_id_partition=convert.tip_to_pb(partition),
        segment_ids=map(str, ids),
        state=convert.segment_state_to_pb(step.state),
        reason=step.reason,
        event_timestamp_ms=step.event_timestamp_ms,
        broker_id=step.broker_id,
        kafka_leader_epoch=step.kafka_leader_epoch,
        leader_epoch=step.leader_epoch,
    )


def partitions_to_pb(partitions: Iterable[tuple[str, int]]) -> list[pb.TopicPartition]:
    """Converts pairs of a topic's name and a partition's number."""
    return [pb.TopicPartition(topic=topic, partition=partition) for topic, partition in partitions]
