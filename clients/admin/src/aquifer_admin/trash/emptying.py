"""Erases the trash before its time."""

from dataclasses import replace
from typing import Final

from aquifer_core.cluster_metadata.database_position import cluster_digest

from aquifer_admin.services.connection import Session
from aquifer_admin.trash.contents import WHOLE_TRASH_S, Trash

_TOPICS_A_CALL: Final = 500


def to_erase(trash: Trash, topic_id: str | None) -> Trash:
    """Returns the part of a listing that may be erased. Another cluster's segments are included only by their topic id."""
    return replace(
        trash,
        topics=[each for each in trash.topics if topic_id in (None, each.topic_id)],
        segments=[
            each
            for each in trash.segments
            if (each.topic_id == topic_id if topic_id else each.is_own)
        ],
    )


async def erase(
    session: Session, chosen: Trash, name: str, topic_id: str | None
) -> tuple[int, int]:
    """Erases the result of `to_erase`, and nothing that was deleted since. Returns the number and the bytes of the erased segments.

    Managers and brokers erase the records of deleted topics afterwards.
    """
    ids = [each.topic_id for each in chosen.topics]
    for start in range(0, len(ids), _TOPICS_A_CALL):
        await session.metadata.release_deleted_topics(topic_ids=ids[start : start + _TOPICS_A_CALL])
    if not chosen.segments:
        return 0, 0
    erased = await session.storage.empty_trash.within(WHOLE_TRASH_S)(
        topic=name,
        topic_id=topic_id or "",
        cluster_digest="" if topic_id else cluster_digest(chosen.state.cluster_id),
        deleted_until_ms=max(each.last_deleted_ms for each in chosen.segments),
    )
    return erased.segments, erased.stored_bytes
