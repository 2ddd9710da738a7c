"""Erases the trash before its time."""

from dataclasses import dataclass, replace
from typing import Final

from aquifer.storage.v1.remote_storage_service_pb2 import (
    CHECK_OUTCOME_DEGRADED,
    CHECK_OUTCOME_FAILED,
    CheckStoreResponse,
)
from aquifer_core.cluster_metadata.database_position import cluster_digest
from aquifer_core.errors import AquiferError, RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid, TopicIdPartition

from aquifer_admin.services.connection import Session
from aquifer_admin.trash.contents import WHOLE_TRASH_S, DeletedSegments, Trash, read_trash
from aquifer_admin.trash.in_place import end_grace

_TOPICS_A_CALL: Final = 500
_UNVERIFIED: Final = "not verified"
_KEEPING_SETTINGS: Final = ("versioning", "soft-delete", "object-lock", "replication")


@dataclass(frozen=True, slots=True, kw_only=True)
class Erased:
    """What has left the store's trash.

    Attributes:
        is_complete: False if chosen records have arrived there among newer deletions, and stay with them.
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


async def erase(session: Session, chosen: Trash, name: str, topic_id: str | None) -> Erased:
    """Erases the result of `to_erase`, and nothing that was deleted since.

    Managers and brokers erase the records of deleted topics afterwards.
    """
    ids = [topic.topic_id for topic in chosen.topics]
    for start in range(0, len(ids), _TOPICS_A_CALL):
        await session.metadata.release_deleted_topics(topic_ids=ids[start : start + _TOPICS_A_CALL])
    ends = {(row.topic_id, row.partition): 0 for row in chosen.segments}
    for row in chosen.segments:
        ends[row.topic_id, row.partition] = max(
            ends[row.topic_id, row.partition], (row.end_offset or 0) + 1
        )
    names = {row.topic_id: row.topic for row in chosen.segments}
    await end_grace(
        session.metadata,
        {
            TopicIdPartition(KafkaUuid.parse(key), names[key], number or 0): end
            for (key, number), end in ends.items()
        },
        chosen.starts,
    )
    until_ms, is_complete = await _erasable_until(session, chosen, name, topic_id)
    if not until_ms:
        return Erased(is_complete=is_complete)
    erased = await session.storage.empty_trash.within(WHOLE_TRASH_S)(
        topic=name,
        topic_id=topic_id or "",
        cluster_digest="" if topic_id else cluster_digest(chosen.state.cluster_id),
        deleted_until_ms=until_ms,
    )
    return Erased(
        segments=erased.segments, stored_bytes=erased.stored_bytes, is_complete=is_complete
    )


async def _erasable_until(
    session: Session, chosen: Trash, name: str, topic_id: str | None
) -> tuple[int, bool]:
    """Returns the time up to which the store's trash has only chosen records, and whether it has none after that.

    Records that were listed in place can move there until their grace period is ended, for example while the operator is asked.
    """
    until_ms = max((row.last_deleted_ms for row in chosen.segments if row.segments), default=0)
    in_place = {(row.topic_id, row.partition): row for row in chosen.segments if not row.segments}
    if not in_place:
        return until_ms, True
    rows = to_erase(await read_trash(session, name), topic_id).segments
    arrived = [
        (_span(row), _span(in_place.get((row.topic_id, row.partition))), row.last_deleted_ms)
        for row in rows
        if row.segments and row.last_deleted_ms > until_ms
    ]
    if all(got.stop <= listed.stop for got, listed, _ in arrived):
        return max((deleted_ms for *_, deleted_ms in arrived), default=until_ms), True
    return until_ms, not any(
        got.start < listed.stop and listed.start < got.stop for got, listed, _ in arrived
    )


def _span(row: DeletedSegments | None) -> range:
    return range(row.start_offset or 0, (row.end_offset or 0) + 1) if row else range(0)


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
