"""Stores the group offsets that a link copies."""

import uuid
from collections.abc import Sequence
from typing import Final

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.cluster_metadata.groups import StoredGroup
from aquifer_core.config._linked import LINKED
from aquifer_core.ids import KafkaUuid
from sqlalchemy import ARRAY, bindparam, select, text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.client_text import ClientText
from aquifer_metadata.adapters.postgres.cluster.deleted_topics import DATABASE_NOW_MS
from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid, to_uuid
from aquifer_metadata.adapters.postgres.tables import group_offset, group_state

_COPIED: Final = -1
"""The commit time of an offset that a link has stored before the promotion. Such an offset follows the source backwards too."""
_FIELDS: Final = ("group_id", "topic_id", "partition", "offset", "leader_epoch", "metadata")
# An offset beyond the end of a promoted log would skip the records that are written here.
_GIVEN: Final = f"""
unnest({", ".join(f":{name}" for name in _FIELDS)}) n (group_id, topic_id, partition, "offset", leader_epoch, metadata)
JOIN topic t USING (topic_id) JOIN topic_partition p ON (p.topic_id, p.partition) = (n.topic_id, n.partition) AND NOT EXISTS (
  SELECT FROM coordinated_log l WHERE (l.topic_id, l.partition) = (n.topic_id, n.partition) AND l.end_offset < n."offset")
"""
_ARRAYS: Final = [bindparam(name, type_=ARRAY(group_offset.c[name].type)) for name in _FIELDS]
_DIFFERENT: Final = (
    text(f"""
SELECT n.group_id, n.topic_id, bool_or(coalesce(o."offset" < n."offset" OR o.commit_timestamp_ms = {_COPIED}, true)) AS must_follow,
  bool_or(o."offset" > n."offset" AND o.commit_timestamp_ms <> {_COPIED} AND t.configs ? '{LINKED}') AS is_ahead
FROM {_GIVEN} LEFT JOIN group_offset o ON (o.group_id, o.topic, o.partition) = (n.group_id, t.name, n.partition)
WHERE o."offset" IS DISTINCT FROM n."offset" GROUP BY 1, 2
""")
    .bindparams(*_ARRAYS)
    .columns(group_id=ClientText)
)
# The offsets' retention starts when a group coordinator sees them.
_FOLLOW: Final = text(f"""
INSERT INTO group_offset AS o (group_id, topic, partition, "offset", leader_epoch, metadata, commit_timestamp_ms, topic_id)
SELECT n.group_id, t.name, n.partition, n."offset", n.leader_epoch, n.metadata,
  CASE WHEN EXISTS (SELECT FROM coordinated_log l WHERE l.topic_id = n.topic_id) THEN {DATABASE_NOW_MS} ELSE {_COPIED} END, n.topic_id
FROM {_GIVEN} ORDER BY 1, 2, 3
ON CONFLICT (group_id, topic, partition) DO UPDATE
SET ("offset", leader_epoch, metadata, commit_timestamp_ms, topic_id, retention_ms, retained_from_ms)
  = (excluded."offset", excluded.leader_epoch, excluded.metadata, excluded.commit_timestamp_ms, excluded.topic_id, NULL, NULL)
WHERE o."offset" < excluded."offset" OR o."offset" > excluded."offset" AND o.commit_timestamp_ms = {_COPIED}
""").bindparams(*_ARRAYS)
_ADOPT: Final = text(f"""
UPDATE group_offset SET commit_timestamp_ms = {DATABASE_NOW_MS}
WHERE topic = (SELECT name FROM topic WHERE topic_id = :topic_id) AND commit_timestamp_ms = {_COPIED}
""")


async def copy_offsets(
    connection: AsyncConnection, offsets: Sequence[pb.CopiedOffset]
) -> pb.CopyGroupOffsetsResponse:
    """Stores the offsets of groups without members, and names the groups that still differ.

    An offset that was committed here, or whose topic is promoted, only moves forward.
    """
    different = (await connection.execute(_DIFFERENT, _columns(offsets))).all()
    moving = {row.group_id for row in different if row.must_follow}
    states = await connection.execute(select(group_state).where(group_state.c.group_id.in_(moving)))
    active = {row.group_id for row in states if StoredGroup(row.version, row.document).is_in_use}
    moving -= active
    if moved := [offset for offset in offsets if offset.group_id in moving]:
        await connection.execute(_FOLLOW, _columns(moved))
    return pb.CopyGroupOffsetsResponse(
        active_groups=sorted(active),
        advanced_groups=sorted({row.group_id for row in different if row.is_ahead}),
        waiting_groups={
            str(from_uuid(row.topic_id)): row.group_id
            for row in different
            if row.must_follow and row.group_id in active
        },
    )


async def adopt_offsets(connection: AsyncConnection, topic_id: uuid.UUID) -> None:
    """Treats the copied offsets of a topic that is being promoted as committed now, so that their retention starts anew."""
    await connection.execute(_ADOPT, {"topic_id": topic_id})


def _columns(offsets: Sequence[pb.CopiedOffset]) -> dict[str, list[object]]:
    columns: dict[str, list[object]] = {
        name: [getattr(offset, name) for offset in offsets] for name in _FIELDS
    }
    keys = {
        topic_id: to_uuid(KafkaUuid.parse(topic_id))
        for topic_id in {offset.topic_id for offset in offsets}
    }
    return columns | {"topic_id": [keys[offset.topic_id] for offset in offsets]}
