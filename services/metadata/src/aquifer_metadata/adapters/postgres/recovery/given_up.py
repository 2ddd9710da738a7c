"""Resumes, after a restore, the deletion of the remote segments that a topic has given up.

A topic *gives up* its segments when its tiering is disabled or its conversion is cancelled. The
cluster manifest records the time as each partition's `given_up_ms`.
"""

import uuid
from typing import Final

from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, is_true
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.recovery.manifest import ClusterManifest
from aquifer_metadata.adapters.postgres.remote_log.deletions import mark_topic

_LAST_COPY: Final = text("""
SELECT max(s.event_timestamp_ms) FROM remote_log_partition p JOIN remote_log_segment s USING (topic_id, partition)
WHERE topic_id = :topic_id AND p.delete_state IS NULL
""")


async def resume_deletions(connection: AsyncConnection, manifest: ClusterManifest) -> None:
    """Marks for deletion, again, the segments that the manifest's topics had given up.

    Call it once the stored segments are recorded. Idempotent.

    Tiering cannot be enabled again before all given-up segments are deleted. A segment that was
    copied later therefore shows that tiering was enabled again after the manifest. For such a
    topic, nothing is marked, and tiering is enabled in `manifest` instead.
    """
    for topic in manifest.topics:
        given_up_ms = max((partition.given_up_ms for partition in topic.partitions), default=0)
        if not given_up_ms or is_true(topic.configs, REMOTE_STORAGE_ENABLE):
            continue
        last_copied_ms = await connection.scalar(_LAST_COPY, {"topic_id": topic.topic_id})
        if last_copied_ms is not None and last_copied_ms > given_up_ms:
            topic.configs[REMOTE_STORAGE_ENABLE] = "true"
        elif last_copied_ms is not None:
            await give_up(connection, topic.topic_id, topic.name, given_up_ms)


async def give_up(
    connection: AsyncConnection, topic_id: uuid.UUID, name: str, since_ms: int
) -> None:
    """Marks the remote partitions of a topic for deletion, because the topic is no longer tiered."""
    await mark_topic(
        connection,
        topic_id,
        name,
        tiered=False,
        now_ms=since_ms,
        trace_id="",
        reason="tiering disabled",
    )
