"""Records the segments that a partition gets back from the trash."""

from collections.abc import Sequence
from typing import Final

from aquifer_core.segment import RemoteLogSegmentMetadata
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.recovery import appended_segments
from aquifer_metadata.adapters.postgres.remote_log.rows import partition_key

_IS_RESERVED: Final = text("""
SELECT EXISTS (SELECT FROM deleted_topic WHERE topic_id = :topic_id AND restored_from IS NOT NULL)
  OR EXISTS (SELECT FROM kafka_topic WHERE topic_id = :topic_id AND restored_from IS NOT NULL)
""")


async def append_finished(
    connection: AsyncConnection,
    segments: Sequence[RemoteLogSegmentMetadata],
    *,
    now_ms: int,
    trace_id: str,
) -> bool:
    """Records one or more segments as finished, and returns whether they met the conditions of `RecordRestoredSegments`."""
    key = partition_key(segments[0].topic_id_partition).values
    return bool(
        await connection.scalar(_IS_RESERVED, key)
        and await appended_segments.append_finished(
            connection,
            [segments],
            now_ms=now_ms,
            trace_id=trace_id,
            reason="restored from the trash",
        )
    )
