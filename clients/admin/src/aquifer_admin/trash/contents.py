"""Reads what the trash holds: deleted topics from the metadata service, and deleted segments from the store."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from aquifer.metadata.v1 import trash_service_pb2 as topics_pb2
from aquifer.storage.v1.segment_trash_service_pb2 import TrashedSegments
from aquifer_core.cluster_metadata.database_position import cluster_digest
from aquifer_core.errors import AquiferError, PreconditionError
from aquifer_core.text.amounts import as_duration
from aquifer_core.text.escaping import shell_arguments

from aquifer_admin.output.values import as_time, counted
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.services.peer import is_unsupported

GRACE_VARIABLE: Final = "AQUIFER_METADATA_REMOTE_LOG__UNDELETE_GRACE_S"
WHOLE_TRASH_S: Final = 24 * 3600.0
"""The deadline of a call that goes through all entries."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeletedTopic:
    """A topic of broker nodes that can be restored; see the message of this name."""

    topic: str
    topic_id: str
    partitions: int
    groups: int
    segments: int
    size_bytes: int
    deleted_ms: int
    kept_until_ms: int
    restored_from: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class DeletedSegments:
    """The segments that one cluster deleted for one reason, from a topic or one partition; see `TrashedSegments`.

    Attributes:
        partition: None for a total over partitions, which has no first and last offset either.
        is_own: This cluster deleted them, and not another one that shares the key prefix.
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


@dataclass(frozen=True, slots=True, kw_only=True)
class Trash:
    """The trash, or its part under one topic name. `segments` has a row for each partition."""

    state: topics_pb2.DescribeTrashResponse
    topics: Sequence[DeletedTopic]
    segments: Sequence[DeletedSegments]

    @property
    def segments_by_topic(self) -> list[DeletedSegments]:
        """Totals over the partitions, the latest deletion first."""
        groups = defaultdict(list)
        for row in self.segments:
            groups[row.topic, row.topic_id, row.reason, row.is_own].append(row)
        return sorted(map(_total, groups.values()), key=lambda total: -total.last_deleted_ms)

    @property
    def stored_bytes(self) -> int:
        """What this cluster's part takes in the bucket. Deleted topics count with their size before compression."""
        return sum(topic.size_bytes for topic in self.topics) + sum(
            row.stored_bytes for row in self.segments if row.is_own
        )


def grace_text(state: topics_pb2.DescribeTrashResponse) -> str:
    """Returns a sentence that says how long deletions can be undone."""
    if state.grace_ms:
        return f"Deleted topics and remote segments stay in the trash for {as_duration(state.grace_ms)}."
    if state.is_chosen:
        return f"Deletions are final, because {GRACE_VARIABLE} is 0."
    return (
        "Deletions are final, because this cluster is older than the trash. To choose, set"
        f" {GRACE_VARIABLE} for the metadata service: 86400 keeps them a day, and 0 leaves them final."
    )


async def read_deleted_topics(metadata: Metadata, name: str = "") -> list[DeletedTopic]:
    """Returns the deleted topics with a name, or all, the latest first."""
    pages = await metadata.list_trashed_topics(topic=name, with_sizes=True)
    found = (
        DeletedTopic(
            topic=topic.name,
            topic_id=topic.topic_id,
            partitions=topic.partitions,
            groups=topic.groups,
            segments=topic.segments,
            size_bytes=topic.size_bytes,
            deleted_ms=topic.deleted_ms,
            kept_until_ms=topic.kept_until_ms,
            restored_from=topic.restored_from or None,
        )
        for page in pages
        for topic in page.topics
    )
    return sorted(found, key=lambda topic: -topic.deleted_ms)


async def read_trash(session: Session, name: str = "") -> Trash:
    """Returns the trash of the topics with a name, or of all.

    Raises:
        PreconditionError: A service predates the trash.
    """
    try:
        state = await session.metadata.describe_trash()
        topics = await read_deleted_topics(session.metadata, name)
        pages = await session.storage.list_trash.within(WHOLE_TRASH_S)(topic=name)
    except AquiferError as error:
        if is_unsupported(error):
            raise PreconditionError(
                "a service predates the trash; upgrade the metadata and storage services"
            ) from error
        raise
    own = cluster_digest(state.cluster_id)
    segments = [_segments(entry, own) for page in pages for entry in page.entries]
    segments.sort(key=lambda row: (row.topic, row.topic_id, row.partition, row.start_offset))
    return Trash(state=state, topics=topics, segments=segments)


async def hint_for(metadata: Metadata, name: str) -> str | None:
    """Returns a clause about the latest deleted topic of a name, if the trash has one."""
    for topic in await read_deleted_topics(metadata, name):
        return (
            f"topic {name!r} with id {topic.topic_id} and {counted(topic.partitions, 'partition')} was deleted at"
            f" {as_time(topic.deleted_ms)}; `aquifer trash restore {shell_arguments(name)}` brings it back"
            f" until {as_time(topic.kept_until_ms)}"
        )
    return None


def _segments(found: TrashedSegments, own_digest: str) -> DeletedSegments:
    return DeletedSegments(
        topic=found.partition.topic,
        topic_id=found.partition.topic_id,
        partition=found.partition.partition,
        reason=found.reason,
        is_own=found.cluster_digest == own_digest,
        segments=found.segments,
        stored_bytes=found.stored_bytes,
        offsets=found.offsets,
        start_offset=found.start_offset,
        end_offset=found.end_offset,
        first_deleted_ms=found.first_deleted_ms,
        last_deleted_ms=found.last_deleted_ms,
        kept_until_ms=found.kept_until_ms,
    )


def _total(rows: Sequence[DeletedSegments]) -> DeletedSegments:
    return DeletedSegments(
        topic=rows[0].topic,
        topic_id=rows[0].topic_id,
        partition=None,
        reason=rows[0].reason,
        is_own=rows[0].is_own,
        segments=sum(row.segments for row in rows),
        stored_bytes=sum(row.stored_bytes for row in rows),
        offsets=sum(row.offsets for row in rows),
        start_offset=None,
        end_offset=None,
        first_deleted_ms=min(row.first_deleted_ms for row in rows),
        last_deleted_ms=max(row.last_deleted_ms for row in rows),
        kept_until_ms=min(row.kept_until_ms for row in rows),
    )
