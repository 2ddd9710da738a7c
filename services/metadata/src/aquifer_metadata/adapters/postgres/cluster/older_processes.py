"""Records that processes of earlier releases are running, for all replicas of the service."""

from collections.abc import Mapping
from typing import Final

from aquifer_core.cluster_metadata.trash import HIDDEN_TOPICS_FEATURE
from aquifer_core.journal.shards import SHARDS_FEATURE
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.change_signal import (
    LISTEN_OF_0_4,
    LISTEN_OF_0_5,
    OLDER_LISTEN,
)
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.domain.older_processes import WITHOUT_REWRITES

# Bounded on both sides, because the clock may have been set back since.
_IS_RECENT: Final = "seen_at BETWEEN now() - interval '1 minute' AND now() + interval '1 minute'"
_RECORD: Final = text(f"""
WITH forgotten AS (DELETE FROM older_process WHERE NOT ({_IS_RECENT}) AND caller <> ALL (CAST(:callers AS text[])))
INSERT INTO older_process (caller, release, seen_at) SELECT unnest(CAST(:callers AS text[])), unnest(CAST(:releases AS text[])), now()
ON CONFLICT (caller) DO UPDATE SET seen_at = excluded.seen_at
""")
_FIND: Final = text(f"""
SELECT caller FROM older_process WHERE {_IS_RECENT} AND release = '{WITHOUT_REWRITES}'
UNION ALL
SELECT 'a metadata service' FROM pg_stat_activity WHERE datname = current_database() AND query = :listen
LIMIT 1
""")
_FIND_WITHOUT_SHARDS: Final = text(f"""
SELECT 'broker ' || broker_id FROM broker WHERE alive AND '{SHARDS_FEATURE}' <> ALL (features)
UNION ALL
SELECT caller FROM older_process WHERE {_IS_RECENT}
LIMIT 1
""")
_FIND_METADATA: Final = text("""
SELECT EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND query IN (:older, :newer))
""")
_MAY_HIDE: Final = text(f"""
SELECT NOT EXISTS (SELECT FROM broker WHERE alive AND '{HIDDEN_TOPICS_FEATURE}' <> ALL (features))
  AND NOT EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND query = ANY (CAST(:listens AS text[])))
""")


async def record_older_processes(database: Database, releases: Mapping[str, str]) -> None:
    """Records that older processes are running now. `releases` has the release of each caller."""
    callers = sorted(releases)
    await database.execute(
        _RECORD, {"callers": callers, "releases": [releases[caller] for caller in callers]}
    )


async def older_process(connection: AsyncConnection) -> str | None:
    """Describes a process of release 0.3.0 or earlier that has run in the last minute.

    A metadata service goes unnoticed behind a transaction pooler, or with another role if ours lacks `pg_read_all_stats`.
    """
    caller: str | None = await connection.scalar(_FIND, {"listen": OLDER_LISTEN})
    return caller


async def runs_older_metadata(connection: AsyncConnection) -> bool:
    """Whether a metadata service of release 0.4.0 or earlier runs. It has the blind spots of `older_process`."""
    listens = {"older": OLDER_LISTEN, "newer": LISTEN_OF_0_4}
    return bool(await connection.scalar(_FIND_METADATA, listens))


async def process_without_shards(connection: AsyncConnection) -> str | None:
    """Describes a process of release 0.4.0 or earlier that has run in the last minute. Behind a pooler, a metadata service shows only by its changes."""
    if await runs_older_metadata(connection):
        return "a metadata service"
    caller: str | None = await connection.scalar(_FIND_WITHOUT_SHARDS)
    return caller


async def may_hide_topics(connection: AsyncConnection) -> bool:
    """Whether no broker or metadata service of release 0.5.0 or earlier runs, which would neglect the partitions of a hidden topic."""
    listens = [OLDER_LISTEN, LISTEN_OF_0_4, LISTEN_OF_0_5]
    return bool(await connection.scalar(_MAY_HIDE, {"listens": listens}))
