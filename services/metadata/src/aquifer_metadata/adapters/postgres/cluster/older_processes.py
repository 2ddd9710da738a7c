"""Records that processes of release 0.3.0 or earlier are running, for all replicas of the service."""

from collections.abc import Collection
from typing import Final

from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.change_signal import LISTEN_OF_0_4, OLDER_LISTEN
from aquifer_metadata.adapters.postgres.engine.database import Database

# Bounded on both sides, because the clock may have been set back since.
_IS_RECENT: Final = "seen_at BETWEEN now() - interval '1 minute' AND now() + interval '1 minute'"
_RECORD: Final = text(f"""
WITH forgotten AS (DELETE FROM older_process WHERE NOT ({_IS_RECENT}) AND caller <> ALL (CAST(:callers AS text[])))
INSERT INTO older_process SELECT unnest(CAST(:callers AS text[])), now()
ON CONFLICT (caller) DO UPDATE SET seen_at = excluded.seen_at
""")
_FIND: Final = text(f"""
SELECT caller FROM older_process WHERE {_IS_RECENT}
UNION ALL
SELECT 'a metadata service' FROM pg_stat_activity WHERE datname = current_database() AND query = :listen
LIMIT 1
""")
_FIND_METADATA: Final = text("""
SELECT EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND query IN (:older, :newer))
""")


async def record_older_processes(database: Database, callers: Collection[str]) -> None:
    """Records that these older processes are running now."""
    await database.execute(_RECORD, {"callers": sorted(callers)})


async def older_process(connection: AsyncConnection) -> str | None:
    """Describes an older process that has run in the last minute.

    A metadata service goes unnoticed behind a transaction pooler, or with another role if ours lacks `pg_read_all_stats`.
    """
    caller: str | None = await connection.scalar(_FIND, {"listen": OLDER_LISTEN})
    return caller


async def runs_older_metadata(connection: AsyncConnection) -> bool:
    """Whether a metadata service of release 0.4.0 or earlier runs. It has the blind spots of `older_process`."""
    listens = {"older": OLDER_LISTEN, "newer": LISTEN_OF_0_4}
    return bool(await connection.scalar(_FIND_METADATA, listens))
