"""Finds the settings of PostgreSQL under which it can lose commits."""

from typing import Final

from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

# A role without pg_read_all_stats sees only the names of standbys. A physical slot reveals a standby that is disconnected.
_SETTINGS: Final = text("""
SELECT current_setting('fsync') = 'on' AS fsync, ARRAY(
  SELECT application_name FROM pg_stat_replication
  WHERE coalesce(sync_state = 'async', current_setting('synchronous_standby_names') = '')
    AND application_name NOT IN ('pg_basebackup', 'pg_receivewal')
    AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_type = 'logical' AND active_pid = pid)
  UNION
  SELECT slot_name::text FROM pg_replication_slots
  WHERE slot_type = 'physical' AND NOT active AND current_setting('synchronous_standby_names') = ''
  ORDER BY 1 LIMIT 10) AS standbys
""")


async def durability_warnings(connection: AsyncConnection) -> list[str]:
    """Returns a warning, with its remedy, for each setting that can lose commits."""
    settings = (await connection.execute(_SETTINGS)).one()
    warnings = []
    if settings.standbys:
        warnings.append(
            f"PostgreSQL has asynchronous standbys {settings.standbys}: a failover to one can lose commits,"
            " which stops the cluster until it is rebuilt; list them in synchronous_standby_names"
        )
    if not settings.fsync:
        warnings.append("PostgreSQL has fsync=off: a power failure can destroy it; turn fsync on")
    return warnings
