"""Erases the trash before its time."""

from dataclasses import replace
from typing import Final

from aquifer_core.cluster_metadata.database_position import cluster_digest

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.services.connection import Session
from aquifer_admin.trash.contents import WHOLE_TRASH_S, DeletedTopic, Trash

_TOPICS_A_CALL: Final = 500


def to_erase(trash: Trash, topic_id: str | None) -> Trash:
    """Returns the part of a listing that may be erased. Another cluster's segments are included only by their topic id."""
    return replace(
        trash,
        topics=[topic for topic in trash.topics if topic_id in (None, topic.topic_id)],
        segments=[
            row for row in trash.segments if (row.topic_id == topic_id if topic_id else row.is_own)
        ],
    )


async def erase(
    session: Session, chosen: Trash, name: str, topic_id: str | None
) -> tuple[int, int]:
    """Erases the result of `to_erase`, and nothing that was deleted since. Returns the number and the bytes of the erased segments.

    Managers and brokers erase the records of deleted topics afterwards.
    """
    ids = [topic.topic_id for topic in chosen.topics]
    for start in range(0, len(ids), _TOPICS_A_CALL):
        await session.metadata.release_deleted_topics(topic_ids=ids[start : start + _TOPICS_A_CALL])
    for topic in (topic for topic in chosen.topics if topic.restored_from):
        await _erase_unrecorded(session, topic)
    if not chosen.segments:
        return 0, 0
    erased = await session.storage.empty_trash.within(WHOLE_TRASH_S)(
        topic=name,
        topic_id=topic_id or "",
        cluster_digest="" if topic_id else cluster_digest(chosen.state.cluster_id),
        deleted_until_ms=max(row.last_deleted_ms for row in chosen.segments),
    )
    return erased.segments, erased.stored_bytes


async def _erase_unrecorded(session: Session, topic: DeletedTopic) -> None:
    """Managers erase only what metadata lists, and an interrupted restore may not have recorded its segments."""
    stored = await session.storage.stored_segments(
        f"{topic.topic}-{topic.topic_id}/", WHOLE_TRASH_S
    )
    snapshot = await session.metadata.snapshot()
    if any(str(live.topic_id) == topic.topic_id for live in snapshot.topics):
        return  # The restore has finished since the trash was listed.
    await in_parallel(session.storage.delete_segment(segment.metadata) for segment in stored)
