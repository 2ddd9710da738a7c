"""Lets a repeated rebuild decide anew how far groups must go back.

An earlier attempt has moved them back to where the mirror had a hole or ended. If the missing
objects have arrived since, no record has moved, and an exactly-once application that stayed there
would repeat its results.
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
    """Gives the groups of coordinated topics in `current` their stored positions again, unless a
    broker has run since the last restore.

    Returns:
        The leader epochs that go with those positions, by topic id and partition. The rebuild needs
        them to find the records that any attempt has moved.
    """
    if await connection.scalar(text(f"SELECT {HAD_BROKERS}")):
        return {}
    topics = [*stored.topics, *(kept.as_topic() for kept in stored.trash)]
    topics = [topic for topic in topics if is_coordinated(topic.configs)]
    names, ids = {topic.name for topic in topics}, {str(topic.topic_id) for topic in topics}
    live = stored.model_dump(mode="json", include={"group_offsets", "share_states"})
    offsets, shares = live["group_offsets"], live["share_states"]
    for kept in stored.trash:
        offsets += kept.group_offsets
        shares += kept.share_states
    commits = {_commit(row): row for row in offsets if row["topic"] in names}
    starts = {_share(row): row for row in shares if row["topic_id"] in ids}

    def raised_offsets(rows: Iterable[_Row]) -> list[_Row]:
        return [_raised(row, commits.get(_commit(row)), "offset", "leader_epoch") for row in rows]

    def raised_shares(rows: Iterable[_Row]) -> list[_Row]:
        return [_raised(row, starts.get(_share(row)), "start_offset", "ranges") for row in rows]

    rows = current.model_dump(mode="json", include={"group_offsets", "share_states"})
    current.replace_positions(
        raised_offsets(rows["group_offsets"]), raised_shares(rows["share_states"])
    )
    for kept in current.trash:
        kept.group_offsets = raised_offsets(kept.group_offsets)
        kept.share_states = raised_shares(kept.share_states)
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
    if stored is None or stored[position] <= row[position]:
        return row
    return row | {position: stored[position], detail: stored[detail]}
