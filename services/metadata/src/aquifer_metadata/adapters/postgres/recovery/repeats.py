"""Lets a repeated rebuild decide anew how far consumer groups and share groups must go back.

An earlier attempt has moved the groups back to where the mirror had a hole or ended. If the missing
objects have arrived since, no record has changed its offset, and an exactly-once application that
stayed at the earlier offset would repeat its results.

A *position* here is a committed offset or a share group's start offset. `current` is the manifest
of the database, and `stored` is the manifest from the bucket.
"""

import uuid
from collections.abc import Iterable
from typing import Any, Final

from aquifer_core.config.topic import is_coordinated
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.recovery.awaited import HAD_BROKERS
from aquifer_metadata.adapters.postgres.recovery.manifest import ClusterManifest

POSITION_TABLES: Final = ("group_offsets", "share_states", "deleted_topics")
"""The fields of a manifest that `undo_rewinds` changes."""

type Epochs = dict[tuple[uuid.UUID, int], int]
type _Row = dict[str, Any]


async def undo_rewinds(
    connection: AsyncConnection, current: ClusterManifest, stored: ClusterManifest
) -> Epochs:
    """Moves the groups of coordinated topics in `current` forward to their positions in `stored` again.

    This undoes the rewinds of an earlier attempt at the rebuild. Only `current` is changed, not the
    database. Does nothing if a broker has run since the last restore.

    Returns:
        The leader epoch in `stored` of each coordinated partition, by topic id and partition; empty
            if nothing was done. With these epochs, the rebuild finds the records whose offsets any
            attempt has changed.
    """
    if await connection.scalar(text(f"SELECT {HAD_BROKERS}")):
        return {}
    # Index the positions that `stored` has for coordinated topics, including those in the trash.
    topics = [*stored.topics, *(trashed.as_topic() for trashed in stored.trash)]
    topics = [topic for topic in topics if is_coordinated(topic.configs)]
    names, ids = {topic.name for topic in topics}, {str(topic.topic_id) for topic in topics}
    stored_json = stored.model_dump(mode="json", include={"group_offsets", "share_states"})
    offsets, shares = stored_json["group_offsets"], stored_json["share_states"]
    for trashed in stored.trash:
        offsets += trashed.group_offsets
        shares += trashed.share_states
    stored_commits = {_commit(row): row for row in offsets if row["topic"] in names}
    stored_starts = {_share(row): row for row in shares if row["topic_id"] in ids}

    def raised_offsets(rows: Iterable[_Row]) -> list[_Row]:
        """Raises each group offset to the offset that `stored` has for the same commit."""
        return [
            _raised(row, stored_commits.get(_commit(row)), "offset", "leader_epoch") for row in rows
        ]

    def raised_shares(rows: Iterable[_Row]) -> list[_Row]:
        """Raises each share group's start offset to the one in `stored`."""
        return [
            _raised(row, stored_starts.get(_share(row)), "start_offset", "ranges") for row in rows
        ]

    current_json = current.model_dump(mode="json", include={"group_offsets", "share_states"})
    current.replace_positions(
        raised_offsets(current_json["group_offsets"]), raised_shares(current_json["share_states"])
    )
    for trashed in current.trash:
        trashed.group_offsets = raised_offsets(trashed.group_offsets)
        trashed.share_states = raised_shares(trashed.share_states)
    return {
        (topic.topic_id, partition.partition): partition.leader_epoch
        for topic in topics
        for partition in topic.partitions
    }


def _commit(row: _Row) -> tuple[str, str, int, int]:
    """Identifies a commit. Moving a group back does not change its time."""
    return row["group_id"], row["topic"], row["partition"], row["commit_timestamp_ms"]


def _share(row: _Row) -> tuple[str, str, int]:
    return row["group_id"], row["topic_id"], row["partition"]


def _raised(row: _Row, stored: _Row | None, position: str, detail: str) -> _Row:
    """Returns `row` with the fields `position` and `detail` of `stored`, if the stored position is ahead."""
    if stored is None or stored[position] <= row[position]:
        return row
    return row | {position: stored[position], detail: stored[detail]}
