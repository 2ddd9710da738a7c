"""Erases the trash before its time."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from aquifer.storage.v1.remote_storage_service_pb2 import (
    CHECK_OUTCOME_DEGRADED,
    CHECK_OUTCOME_FAILED,
    CheckStoreResponse,
)
from aquifer.storage.v1.segment_trash_service_pb2 import EmptyTrashResponse
from aquifer_core.cluster_metadata._trash import TrashReason
from aquifer_core.cluster_metadata.database_position import cluster_digest
from aquifer_core.errors import AquiferError, RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.convert import tip_from_pb

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.trash.arriving import await_moves
from aquifer_admin.trash.contents import (
    WHOLE_TRASH_S,
    DeletedSegments,
    DeletedTopic,
    Trash,
    read_deleted_topics,
)
from aquifer_admin.trash.in_place import end_grace

_TOPICS_A_CALL: Final = 500
_BELOW_LOG_START: Final = (
    TrashReason.RETENTION_TIME,
    TrashReason.RETENTION_SIZE,
    TrashReason.BELOW_LOG_START,
    TrashReason.APACHE_KAFKA,
)
_UNVERIFIED: Final = "not verified"
_KEEPING_SETTINGS: Final = ("versioning", "soft-delete", "object-lock", "replication")


@dataclass(frozen=True, slots=True, kw_only=True)
class Erased:
    """What has left the trash.

    Attributes:
        topics: The chosen topics, except those that were restored since the listing.
        is_complete: False if chosen records have arrived there since the listing and stay, or may yet arrive.
    """

    topics: Sequence[DeletedTopic]
    segments: int
    stored_bytes: int
    is_complete: bool


class _Stored(NamedTuple):
    """Segments of a partition in the store's trash."""

    where: TopicIdPartition
    below_offset: int
    last_deleted_ms: int


def to_erase(trash: Trash, topic_id: str | None) -> Trash:
    """Returns the part of a listing that may be erased. Another cluster's segments are included only by their topic id."""
    return replace(
        trash,
        topics=[topic for topic in trash.topics if topic_id in (None, topic.topic_id)],
        segments=[
            row for row in trash.segments if (row.topic_id == topic_id if topic_id else row.is_own)
        ],
        starts=[each for each in trash.starts if topic_id in (None, str(each.where.topic_id))],
    )


def nothing_to_erase(name: str | None, topic_id: str | None) -> RemoteResourceNotFoundError:
    """Returns the error for a choice that matches nothing, which is probably misspelled."""
    chosen = [f"the name {name!r}"] * bool(name) + [f"the id {topic_id}"] * bool(topic_id)
    return RemoteResourceNotFoundError(
        f"nothing of this cluster in the trash has {' and '.join(chosen)}, so nothing was erased; see `aquifer trash list`"
    )


async def erase(session: Session, chosen: Trash, name: str, topic_id: str | None) -> Erased:
    """Erases the result of `to_erase`, and no record that was deleted since. Managers and brokers erase the records of deleted topics afterwards."""
    released = await _release(session.metadata, chosen.topics, name)
    await end_grace(session.metadata, _kept_starts(chosen), chosen.starts)
    own = cluster_digest(chosen.state.cluster_id)
    stored = [
        _Stored(_partition(row), _end(row), row.last_deleted_ms)
        for row in chosen.segments
        if row.segments
    ]
    answers = await _erase_stored(session, stored, "" if topic_id else own)
    # Records that were not in the store's trash could move there until their grace period ended.
    ends = {
        each.where: each.recorded.kept_start_offset for each in chosen.starts if each.is_leaving
    }
    ends |= {_partition(row): _end(row) for row in chosen.segments if not row.segments}
    is_complete = not ends or await await_moves(session.metadata, name, ends)
    if ends and (arrived := await _arrived(session, own, name, ends)):
        answers += await _erase_stored(session, arrived, own)
        # A segment stays if it also has records that were deleted since the listing.
        is_complete &= not await _arrived(session, own, name, ends)
    return Erased(
        topics=released,
        segments=sum(answer.segments for answer in answers),
        stored_bytes=sum(answer.stored_bytes for answer in answers),
        is_complete=is_complete,
    )


async def _release(
    metadata: Metadata, topics: Sequence[DeletedTopic], name: str
) -> list[DeletedTopic]:
    """Ends the grace period of topics, and returns those that nobody has restored since the listing."""
    if not topics:
        return []
    for start in range(0, len(topics), _TOPICS_A_CALL):
        times = {each.topic_id: each.deleted_ms for each in topics[start : start + _TOPICS_A_CALL]}
        await metadata.release_deleted_topics(topic_ids=list(times), deleted_ms=times)
    spared = {str(topic.topic_id) for topic in (await metadata.snapshot()).topics}
    spared |= {topic.topic_id for topic in await read_deleted_topics(metadata, name)}
    return [topic for topic in topics if topic.topic_id not in spared]


async def _erase_stored(
    session: Session, stored: Iterable[_Stored], digest: str
) -> list[EmptyTrashResponse]:
    """Erases each topic within its own bounds. The listing takes a while, so it can lack a deletion that is older than its newest row."""
    by_topic = defaultdict(list)
    for each in sorted(stored, key=lambda each: each.below_offset):
        by_topic[each.where.topic, str(each.where.topic_id)].append(each)
    return await in_parallel(
        session.storage.empty_trash.within(WHOLE_TRASH_S)(
            topic=topic,
            topic_id=topic_id,
            cluster_digest=digest,
            deleted_until_ms=max(each.last_deleted_ms for each in parts),
            below_offsets={each.where.partition: each.below_offset for each in parts},
        )
        for (topic, topic_id), parts in by_topic.items()
    )


def _kept_starts(chosen: Trash) -> dict[TopicIdPartition, int]:
    """Returns the offsets below which the grace period of the chosen records ends."""
    log_starts = {each.where: each.log_start_offset for each in chosen.starts}
    ends: dict[TopicIdPartition, int] = {}
    for row in chosen.segments:
        where, end = _partition(row), _end(row)
        if row.reason not in _BELOW_LOG_START:
            # The row can be a copy of live offsets. If they are deleted later, they get a grace period of their own.
            end = min(end, log_starts.get(where, 0))
        ends[where] = max(end, ends.get(where, 0))
    return ends


async def _arrived(
    session: Session, own_digest: str, name: str, ends: Mapping[TopicIdPartition, int]
) -> list[_Stored]:
    """Returns what the store's trash has below these offsets. `read_trash` would hide the records whose grace period has ended."""
    pages = await session.storage.list_trash.within(WHOLE_TRASH_S)(topic=name)
    return [
        _Stored(where, ends[where], entry.last_deleted_ms)
        for page in pages
        for entry in page.entries
        if entry.cluster_digest == own_digest
        and entry.start_offset < ends.get(where := tip_from_pb(entry.partition), 0)
    ]


def _partition(row: DeletedSegments) -> TopicIdPartition:
    return TopicIdPartition(KafkaUuid.parse(row.topic_id), row.topic, row.partition or 0)


def _end(row: DeletedSegments) -> int:
    return (row.end_offset or 0) + 1


async def kept_by_store(session: Session) -> str | None:
    """Returns a sentence if the store keeps deleted objects, or cannot say."""
    unknown = "Whether the store keeps deleted objects is unknown ({}); see `aquifer store check`."
    try:
        results = await session.storage.check_store(names=_KEEPING_SETTINGS)
    except AquiferError as error:
        return unknown.format(error.message)
    found = [
        result.message.partition("; ")[0]
        for result in results
        if result.name in _KEEPING_SETTINGS
        and result.outcome == CHECK_OUTCOME_DEGRADED
        and not result.message.startswith(_UNVERIFIED)
    ]
    if not found:
        return next((unknown.format(each.message) for each in results if _is_open(each)), None)
    return (
        f"The store still has the data: {', and '.join(found)}. Aquifer cannot erase such versions or copies;"
        " remove them with the store's own tools, once no lock prevents that."
    )


def _is_open(result: CheckStoreResponse) -> bool:
    """Whether a check has no answer. The S3 API never shows soft delete, and a store that has it hides its locks as well."""
    is_unverified = result.message.startswith(_UNVERIFIED) and result.name != "soft-delete"
    return result.outcome == CHECK_OUTCOME_FAILED or is_unverified
