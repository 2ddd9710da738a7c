"""Reads what the trash holds. Deleted data stays in the trash for a grace period.

The trash has three kinds of data:

- Deleted topics. They are hidden from clients, but brokers still host them.
- Deleted segments, which were moved to the store's trash.
- Deleted records that are still in place: below the log start, but in their topic's own segments or
  awaiting tiering.

A partition's `Starts` are its log start and its kept start, below which records are erased.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields, replace
from typing import Any, Final

from aquifer.metadata.v1 import trash_service_pb2 as topics_pb2
from aquifer.storage.v1.segment_trash_service_pb2 import TrashedSegments
from aquifer_core.cluster_metadata.database_position import cluster_digest
from aquifer_core.cluster_metadata.trash import TrashReason
from aquifer_core.config.topic import diskless_mode
from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid
from aquifer_core.text.amounts import as_duration
from aquifer_core.text.escaping import shell_arguments, shell_word

from aquifer_admin.cluster.lookup import partitions_of
from aquifer_admin.output.values import as_time, counted
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Metadata, Snapshot
from aquifer_admin.trash.in_place import Starts, describe_leaders, read_starts

GRACE_VARIABLE: Final = "AQUIFER_METADATA_REMOTE_LOG__UNDELETE_GRACE_S"
WHOLE_TRASH_S: Final = 24 * 3600.0
"""The deadline of a call that goes through all entries."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeletedTopic:
    """A topic of broker nodes that can be restored; see the message of this name.

    Attributes:
        wal_bytes, disk_bytes: The records that are not tiered, in WAL files and on its leaders' disks.
        offsets: Without the `missing_offsets`.
    """

    topic: str
    topic_id: str
    partitions: int
    groups: int
    segments: int
    size_bytes: int
    deleted_ms: int
    kept_until_ms: int
    restored_from: str | None = None
    offsets: int = 0
    wal_bytes: int = 0
    disk_bytes: int = 0
    missing_offsets: int = 0

    @property
    def stored_bytes(self) -> int:
        """What it takes in the bucket, before compression."""
        return self.size_bytes + self.wal_bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class DeletedSegments:
    """The segments that one cluster deleted for one reason, from a topic or one partition; see `TrashedSegments`.

    Attributes:
        partition: None for a total over partitions, which has no first and last offset either.
        is_own: This cluster deleted them, and not another one that shares the key prefix.
        segments: 0 for records that are still in place, whose bytes are an estimate.
    """

    topic: str
    topic_id: str
    partition: int | None
    reason: str
    is_own: bool
    segments: int
    stored_bytes: int
    offsets: int
    start_offset: int | None
    end_offset: int | None
    first_deleted_ms: int
    last_deleted_ms: int
    kept_until_ms: int

    @property
    def unbroken_range(self) -> range:
        """The offsets from its first to its last, if it has them all; otherwise none."""
        if self.start_offset is None or self.end_offset is None:
            return range(0)
        spanned = range(self.start_offset, self.end_offset + 1)
        return spanned if self.offsets >= len(spanned) else range(0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Trash:
    """The trash, or its part under one topic name. `segments` has a row for each partition."""

    state: topics_pb2.DescribeTrashResponse
    topics: Sequence[DeletedTopic]
    segments: Sequence[DeletedSegments]
    starts: Sequence[Starts] = ()

    @property
    def segments_by_topic(self) -> list[DeletedSegments]:
        """Totals over the partitions, the latest deletion first."""
        groups = defaultdict(list)
        for row in self.segments:
            groups[row.topic, row.topic_id, row.reason, row.is_own].append(row)
        return sorted(map(_total, groups.values()), key=lambda total: -total.last_deleted_ms)

    @property
    def own_parts(self) -> list[DeletedTopic | DeletedSegments]:
        """The topics, and the records that this cluster has deleted."""
        return [*self.topics, *(row for row in self.segments if row.is_own)]


def grace_text(state: topics_pb2.DescribeTrashResponse) -> str:
    """Returns sentences that say which deletions can be undone, and for how long."""
    if state.grace_ms and state.lacks_storage:
        return (
            f"Deleted topics stay in the trash for {as_duration(state.grace_ms)}. Deleted segments do not,"
            " because no storage service has this metadata service in AQUIFER_STORAGE_METADATA__ENDPOINTS."
        )
    if state.grace_ms:
        return (
            "Deleted topics, and the deleted records of tiered and diskless topics, stay in the "
            f"trash for {as_duration(state.grace_ms)}. Retention and DeleteRecords in other "
            "topics are final."
        )
    return f"Deletions are final, because {GRACE_VARIABLE} is 0."


async def read_deleted_topics(metadata: Metadata, name: str = "") -> list[DeletedTopic]:
    """Returns the deleted topics with a name, or all, the latest first."""
    pages = await metadata.list_trashed_topics(topic=name, with_sizes=True)
    found = sorted((each for page in pages for each in page.topics), key=lambda e: -e.deleted_ms)
    return [
        _converted(DeletedTopic, e, topic=e.name, restored_from=e.restored_from or None)
        for e in found
    ]


async def read_trash(session: Session, name: str = "") -> Trash:
    """Returns what the trash holds of the topics with a name, or of all topics.

    Deleted records move from their topic's own segments to the store's trash. The records in place
    are read first and the store's trash second, so that a record that moves meanwhile is not
    missed.
    """
    state = await session.metadata.describe_trash()
    topics = await read_deleted_topics(session.metadata, name)
    snapshot = await session.metadata.snapshot()
    starts = await read_starts(session, snapshot, name)
    pages = await session.storage.list_trash.within(WHOLE_TRASH_S)(topic=name)
    topics = await _with_logs(session, snapshot, topics)
    own_digest = cluster_digest(state.cluster_id)
    starts_by_partition = {
        (str(each.where.topic_id), each.where.partition): each for each in starts
    }
    segments = [
        _segments(entry, own_digest, starts_by_partition)
        for page in pages
        for entry in page.entries
    ]
    # Each partition with deleted records in place gets one more row, which leaves out the records
    # that the store's trash already has.
    moved_to_store = {
        (row.topic_id, row.partition): row
        for row in segments
        if row.is_own and row.reason == TrashReason.BELOW_LOG_START
    }
    in_place = (
        _in_place(e, moved_to_store.get((str(e.where.topic_id), e.where.partition))) for e in starts
    )
    segments += (row for row in in_place if row.offsets)
    segments.sort(key=lambda row: (row.topic, row.topic_id, row.partition, row.start_offset))
    if not name:
        # Without a name, `read_starts` may miss a topic whose tiering was disabled. That topic can
        # still have deleted records on its disks. An erasure needs the topic's starts, or those
        # records would survive it and could be tiered later.
        switched_off = {row.topic for row in segments if row.reason == TrashReason.TIERING_DISABLED}
        for topic in sorted(switched_off):
            topic_starts = await read_starts(session, snapshot, topic)
            starts += (
                e
                for e in topic_starts
                if (str(e.where.topic_id), e.where.partition) not in starts_by_partition
            )
    return Trash(state=state, topics=topics, segments=segments, starts=starts)


async def hint_for(session: Session, name: str) -> str | None:
    """Returns a clause that says how to restore a missing topic, or None if the trash lacks it.

    It describes the latest deleted topic of that name, or else the segments that the trash has.
    """
    for topic in await read_deleted_topics(session.metadata, name):
        return (
            f"topic {name!r} with id {topic.topic_id} and {counted(topic.partitions, 'partition')} was deleted at"
            f" {as_time(topic.deleted_ms)}; `aquifer trash restore {shell_arguments(name)}` brings it back"
            f" until {as_time(topic.kept_until_ms)}"
        )
    pages = await session.storage.list_trash(topic=name)
    if any(page.entries for page in pages):
        return (
            f"topic {name!r} does not exist, but the trash has segments of it; "
            f"{restore_command(name)} gives them a new topic"
        )
    return None


def restore_command(name: str) -> str:
    """Returns the command that restores a topic's deleted records, in backticks."""
    options = f"--as {shell_word(name[:240] + '-restored')}"
    return f"`aquifer trash restore {shell_arguments(name, options=options)}`"


def nothing_in_trash(name: str, topic_id: str | None) -> RemoteResourceNotFoundError:
    """Returns the error for a name that matches nothing."""
    with_id = f" with id {topic_id}" if topic_id else ""
    return RemoteResourceNotFoundError(
        f"the trash has nothing of that kind from a topic {name!r}{with_id}; see `aquifer trash list`"
    )


async def _with_logs(
    session: Session, snapshot: Snapshot, topics: Sequence[DeletedTopic]
) -> list[DeletedTopic]:
    """Returns the deleted topics with offset counts and untiered bytes from their leaders.

    The counts in `topics` come from the metadata service, and are only as recent as the last audit
    or checkpoint. If some of a topic's leaders do not answer, that older count is the minimum.
    """
    hosted_by_id = {
        each.topic_id: snapshot.hosted(KafkaUuid.parse(each.topic_id)) for each in topics
    }
    partitions = (where for info in hosted_by_id.values() if info for where in partitions_of(info))
    logs = await describe_leaders(session, snapshot, partitions)

    def completed(topic: DeletedTopic) -> DeletedTopic:
        """Returns the topic with its leaders' figures, or unchanged if no broker hosts it."""
        if (info := hosted_by_id[topic.topic_id]) is None:
            return topic
        answered = [logs[where] for where in partitions_of(info) if where in logs]
        offsets = sum(log.log_end_offset - log.log_start_offset for log in answered)
        if len(answered) < len(info.partitions):
            offsets = max(offsets, topic.offsets - topic.missing_offsets)
        untiered_bytes = sum(log.local_only_bytes for log in answered)
        if diskless_mode(info.configs):
            return replace(topic, offsets=offsets, wal_bytes=untiered_bytes)
        return replace(topic, offsets=offsets, disk_bytes=untiered_bytes)

    return list(map(completed, topics))


def _in_place(starts: Starts, moved: DeletedSegments | None) -> DeletedSegments:
    """Returns the row for a partition's deleted records that are still in place.

    `moved` is the partition's row in the store's trash, if it has one. The records in `moved` are
    left out, so that they do not count twice: a database that was restored from a backup still
    lists their segments as in place. The bytes are estimated in proportion to the offsets.
    """
    recorded, offsets = starts.recorded, starts.offsets
    stored_bytes = recorded.size_bytes
    # Deleted records that await tiering count for their share of the leader's untiered bytes.
    if (log := starts.log) and starts.untiered:
        offsets_in_log = log.log_end_offset - log.kept_start_offset
        stored_bytes += log.local_only_bytes * len(starts.untiered) // offsets_in_log
    # If the first of the offsets are in the store's trash, the row starts after them.
    if moved and offsets and offsets.start in (moved_offsets := moved.unbroken_range):
        offsets = range(moved_offsets.stop, offsets.stop)
        stored_bytes = stored_bytes * len(offsets) // len(starts.offsets)
    return _converted(
        DeletedSegments,
        recorded,
        reason=TrashReason.BELOW_LOG_START,
        is_own=True,
        segments=0,
        stored_bytes=stored_bytes,
        offsets=starts.count(offsets),
        start_offset=offsets.start,
        end_offset=offsets.stop - 1,
    )


def _segments(
    found: TrashedSegments, own_digest: str, known: Mapping[tuple[str, int], Starts]
) -> DeletedSegments:
    """Returns the row for a partition's segments in the store's trash.

    Records in them that were restored, erased or finally deleted before are not counted. `known`
    has the partitions' starts, and `own_digest` identifies this cluster.
    """
    start, end, offsets = found.start_offset, found.end_offset + 1, found.offsets
    if starts := known.get((found.partition.topic_id, found.partition.partition)):
        # Records below the kept start are erased. If it lies within the segments, the row starts
        # there.
        start = (
            kept_start if start < (kept_start := starts.recorded.kept_start_offset) < end else start
        )
        # The segments span `end - found.start_offset` offsets, of which `starts.count` are still in
        # their grace period. The difference is subtracted.
        offsets = max(0, offsets - (end - found.start_offset) + starts.count(range(start, end)))
    is_own = found.cluster_digest == own_digest
    return _converted(DeletedSegments, found, is_own=is_own, offsets=offsets, start_offset=start)


def _converted[T: (DeletedTopic, DeletedSegments)](kind: type[T], message: Any, **values: Any) -> T:
    """Builds a value from the given fields, and from those that a message or its partition has under the same names."""
    names = [each.name for each in fields(kind)]
    sources = message, getattr(message, "partition", None)
    found = {name: getattr(each, name) for each in sources for name in names if hasattr(each, name)}
    return kind(**found | values)


def _total(rows: Sequence[DeletedSegments]) -> DeletedSegments:
    """Merges the rows of several partitions into one. Its deadline is the earliest of theirs."""
    return replace(
        rows[0],
        partition=None,
        segments=sum(row.segments for row in rows),
        stored_bytes=sum(row.stored_bytes for row in rows),
        offsets=sum(row.offsets for row in rows),
        start_offset=None,
        end_offset=None,
        first_deleted_ms=min(row.first_deleted_ms for row in rows),
        last_deleted_ms=max(row.last_deleted_ms for row in rows),
        kept_until_ms=min(row.kept_until_ms for row in rows),
    )
