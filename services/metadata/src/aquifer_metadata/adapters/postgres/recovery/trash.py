"""Carries the deleted topics in the trash through a recovery.

Any of these topics may have been restored from the trash after the cluster manifest was written.
The recovery puts such a topic back in the trash, so the trash must keep all its records, including
the newer ones.
"""

import uuid
from collections.abc import Sequence
from typing import Final

from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, is_true
from aquifer_core.state import RemotePartitionDeleteState
from sqlalchemy import bindparam, exists, select, text, update
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import deleted_topics
from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid
from aquifer_metadata.adapters.postgres.recovery.manifest import ClusterManifest
from aquifer_metadata.adapters.postgres.tables import deleted_topic, topic
from aquifer_metadata.domain.recovery.ports import LogReport
from aquifer_metadata.domain.recovery.reconciliation import (
    JournalLog,
    RemotePartition,
    TopicEvidence,
    gather_evidence,
)
from aquifer_metadata.domain.recovery.trash import TrashedTopic, revised
from aquifer_metadata.domain.trash import DEFAULT_GRACE_MS

_KEPT: Final = deleted_topic.c
_IS_LIVE: Final = exists().where(topic.c.topic_id == _KEPT.topic_id)
_REVISE: Final = update(deleted_topic).where(_KEPT.topic_id == bindparam("id"))
_EXTEND: Final = text(f"""
UPDATE deleted_topic
SET kept_until_ms = greatest(
  kept_until_ms,
  {deleted_topics.DATABASE_NOW_MS} + least(kept_until_ms - deleted_ms, {DEFAULT_GRACE_MS}))
""")
_UNMARK: Final = text(f"""
UPDATE remote_log_partition
SET delete_state = NULL, delete_event_timestamp_ms = NULL, delete_broker_id = NULL
WHERE topic_id = ANY (CAST(:topic_ids AS uuid[]))
  AND delete_state = {RemotePartitionDeleteState.DELETE_PARTITION_MARKED:d}
""")


async def hold_trash(connection: AsyncConnection, manifest: ClusterManifest) -> None:
    """Protects the records of the topics in the trash during a recovery.

    Their expiration is paused, because a topic's retention may have been changed since the manifest
    was written.

    The tiered topics' remote partitions are also no longer marked for deletion. A marked partition
    accepts no segments, so the rebuild could not add the segments that were copied after the
    database's backup.
    """
    if not (trash := manifest.trash):
        return
    paused = {EXPIRATION_PAUSED: "true"}
    rows = [{"id": trashed.topic_id, "configs": trashed.configs | paused} for trashed in trash]
    await connection.execute(_REVISE, rows)
    tiered = [
        trashed.topic_id for trashed in trash if is_true(trashed.configs, REMOTE_STORAGE_ENABLE)
    ]
    await connection.execute(_UNMARK, {"topic_ids": tiered})


async def trashed_topic_ids(connection: AsyncConnection) -> Sequence[uuid.UUID]:
    """Returns the ids of the topics in the trash."""
    return (await connection.scalars(select(_KEPT.topic_id).where(~_IS_LIVE))).all()


async def revise_trash(
    connection: AsyncConnection,
    reports: Sequence[LogReport],
    remote: Sequence[RemotePartition],
    journal: Sequence[JournalLog],
) -> list[TopicEvidence]:
    """Updates the configs and partitions of the topics in the trash from what the recovery has found.

    Returns the evidence (logs on disks, remote segments and journal logs) of each such topic that
    has any. Every topic stays in the trash for at least another day, or for its grace period if
    that is shorter, so that the operator can restore it again.
    """
    await connection.execute(_EXTEND)
    query = select(_KEPT.topic_id, _KEPT.configs, _KEPT.partitions, _KEPT.deleted_ms)
    # A topic that exists again is not in the trash, even if it still has a row there.
    rows = (await connection.execute(query.where(~_IS_LIVE))).all()
    evidence = gather_evidence((), reports, remote, journal) if rows else {}
    trashed_evidence = []
    for row in rows:
        if (found := evidence.get(from_uuid(row.topic_id))) is None:
            continue
        found.local |= found.strays  # Logs that brokers have set aside count as logs on disks.
        trashed_evidence.append(found)
        if found.remote:
            # Restore the log starts. Without them, deleted records that a disk still has would
            # look like a gap before the first remote segment.
            await deleted_topics.restore_starts(connection, row.topic_id)
        saved = TrashedTopic(row.configs, row.partitions, row.deleted_ms)
        if (updated := revised(saved, found)) != saved:
            values = {
                "id": row.topic_id,
                "configs": updated.configs,
                "partitions": updated.partitions,
            }
            await connection.execute(_REVISE, values)
    return trashed_evidence
