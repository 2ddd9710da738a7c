"""Erases the trash before its time."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final

from aquifer.storage.v1.remote_storage_service_pb2 import (
    CHECK_OUTCOME_DEGRADED,
    CHECK_OUTCOME_FAILED,
    CheckStoreResponse,
)
from aquifer_core.cluster_metadata._trash import TrashReason
from aquifer_core.cluster_metadata.database_position import cluster_digest
from aquifer_core.errors import AquiferError, RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.convert import tip_from_pb

from aquifer_admin.services.connection import Session
from aquifer_admin.trash.arriving import await_moves
from aquifer_admin.trash.contents import WHOLE_TRASH_S, DeletedSegments, Trash, read_trash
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
    """What has left the store's trash.

    Attributes:
        is_complete: False if chosen records have arrived there since the listing and stay, or may yet arrive.
    """

    segments: int = 0
    stored_bytes: int = 0
    is_complete: bool = True


def to_erase(trash: Trash, topic_id: str | None) -> Trash:
    """Returns the part of a listing that may be erased. Another cluster's segments are included only by their topic id."""
    return replace(
        trash,
        topics=[topic for topic in trash.topics if topic_id in (None, topic.topic_id)],
        segments=[
            row for row in trash.segments if (row.topic_id == topic_id if topic_id else row.is_own)
        ],
    )


def nothing_to_erase(name: str | None, topic_id: str | None) -> RemoteResourceNotFoundError:
    """Returns the error for a choice that matches nothing, which is probably misspelled."""
    chosen = [f"the name {name!r}"] * bool(name) + [f"the id {topic_id}"] * bool(topic_id)
    return RemoteResourceNotFoundError(
        f"nothing of this cluster in the trash has {' and '.join(chosen)}, so nothing was erased; see `aquifer trash list`"
    )


async def erase(
    session: Session, chosen: Trash, name: str, topic_id: str | None, *, may_list_again: bool
) -> Erased:
    """Erases the result of `to_erase`. Managers and brokers erase the records of deleted topics afterwards.

    Records that were listed in place can move to the store's trash until their grace period is ended here.

    Args:
        may_list_again: If any have, erases what the store's trash has by then. Otherwise nothing that was deleted since is erased.
    """
    ids = [topic.topic_id for topic in chosen.topics]
    for start in range(0, len(ids), _TOPICS_A_CALL):
        await session.metadata.release_deleted_topics(topic_ids=ids[start : start + _TOPICS_A_CALL])
    segments, stored_bytes = await _erase_records(session, chosen, name, topic_id)
    in_place = {_partition(row): _end(row) for row in chosen.segments if not row.segments}
    is_complete = await await_moves(session.metadata, in_place)
    if in_place and await _have_arrived(session, chosen, name, in_place):
        if may_list_again:
            again = to_erase(await read_trash(session, name), topic_id)
            again = replace(again, segments=[row for row in again.segments if row.segments])
            more, more_bytes = await _erase_records(session, again, name, topic_id)
            segments, stored_bytes = segments + more, stored_bytes + more_bytes
        else:
            is_complete = False
    return Erased(segments=segments, stored_bytes=stored_bytes, is_complete=is_complete)


async def _erase_records(
    session: Session, chosen: Trash, name: str, topic_id: str | None
) -> tuple[int, int]:
    """Ends the grace period of the chosen records. Returns the number and the bytes of the segments that leave the store's trash."""
    log_starts = {each.where: each.log_start_offset for each in chosen.starts}
    ends: dict[TopicIdPartition, int] = {}
    for row in chosen.segments:
        where, end = _partition(row), _end(row)
        if row.reason not in _BELOW_LOG_START:
            # The log may still have these offsets, and lose them in a deletion that nobody has confirmed.
            end = min(end, log_starts.get(where, 0))
        ends[where] = max(end, ends.get(where, 0))
    await end_grace(session.metadata, ends, chosen.starts)
    if not (stored := [row for row in chosen.segments if row.segments]):
        return 0, 0
    erased = await session.storage.empty_trash.within(WHOLE_TRASH_S)(
        topic=name,
        topic_id=topic_id or "",
        cluster_digest="" if topic_id else cluster_digest(chosen.state.cluster_id),
        deleted_until_ms=max(row.last_deleted_ms for row in stored),
    )
    return erased.segments, erased.stored_bytes


async def _have_arrived(
    session: Session, chosen: Trash, name: str, ends: Mapping[TopicIdPartition, int]
) -> bool:
    """Whether the store's trash has records below these offsets. `read_trash` would hide those whose grace period has ended."""
    own = cluster_digest(chosen.state.cluster_id)
    pages = await session.storage.list_trash.within(WHOLE_TRASH_S)(topic=name)
    return any(
        entry.cluster_digest == own
        and entry.start_offset < ends.get(tip_from_pb(entry.partition), 0)
        for page in pages
        for entry in page.entries
    )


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
