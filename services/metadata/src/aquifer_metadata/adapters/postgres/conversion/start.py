"""Admits the config changes that begin and cancel a conversion."""

from collections.abc import Mapping
from typing import Final

from aquifer_core.config.conversion import conversion_of
from aquifer_core.config.topic import is_converting_compacted
from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.rows import load_brokers, load_topics, to_uuid
from aquifer_metadata.adapters.postgres.conversion.store import load_situations
from aquifer_metadata.adapters.postgres.journal.coordinators import require_coordinator
from aquifer_metadata.adapters.postgres.tables import topic
from aquifer_metadata.domain.conversion.admission import check_convertible, check_copies_redundant

_TIERED_PARTITIONS: Final = text(f"""
SELECT partition FROM remote_log_partition p WHERE topic_id = :topic_id AND EXISTS (
  SELECT FROM remote_log_segment s WHERE (s.topic_id, s.partition) = (p.topic_id, p.partition)
    AND s.state = {RemoteLogSegmentState.COPY_SEGMENT_FINISHED:d})
""")


async def admit_conversion(
    connection: AsyncConnection, name: str, *, before: Mapping[str, str], after: Mapping[str, str]
) -> None:
    """Checks a change of a topic's configs that begins or cancels its conversion.

    Cancelling the conversion of a compacted topic deletes its remote segments, so the brokers'
    disks must have those records.

    Raises:
        InvalidConfigurationError: The conversion cannot work, or cancelling it would lose records.
    """
    if conversion_of(after) and not conversion_of(before):
        [info] = await load_topics(connection, topic.c.name == name)
        check_convertible(info, await load_brokers(connection))
        await require_coordinator(connection)
    elif is_converting_compacted(before) and not conversion_of(after):
        [info] = await load_topics(connection, topic.c.name == name)
        [situation] = await load_situations(connection, info.topic_id)
        tiered = await connection.scalars(_TIERED_PARTITIONS, {"topic_id": to_uuid(info.topic_id)})
        check_copies_redundant(situation, set(tiered))
