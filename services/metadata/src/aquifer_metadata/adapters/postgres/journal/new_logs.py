"""Starts the logs of new partitions. A coordinator never starts one itself, so a lost log cannot begin again at offset 0."""

import uuid
from collections.abc import Sequence

from aquifer_core.journal.logs import ONLY_SHARD
from aquifer_core.journal.rounds import Head
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.tables import coordinated_log, journal_shard


async def start_logs(
    connection: AsyncConnection, partitions: Sequence[tuple[uuid.UUID, int]]
) -> None:
    """Call it in the transaction that creates coordinated partitions, given as topic id and number."""
    if not partitions:
        return
    shard = insert(journal_shard).values(shard=ONLY_SHARD, head_hash=Head().hash)
    await connection.execute(shard.on_conflict_do_nothing())
    await connection.execute(
        insert(coordinated_log).on_conflict_do_nothing(),
        [
            {"topic_id": topic_id, "partition": number, "shard": ONLY_SHARD}
            for topic_id, number in partitions
        ],
    )
