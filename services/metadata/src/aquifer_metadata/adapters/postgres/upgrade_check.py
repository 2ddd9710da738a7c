"""Refuses a migration while processes run that are too old for a rolling upgrade to this release."""

import asyncio
from typing import Final

from aquifer_core.errors import ErrorReason, PreconditionError
from aquifer_core.upgrade import previous_release
from sqlalchemy import text

from aquifer_metadata.adapters.postgres.engine.change_signal import CHANNEL
from aquifer_metadata.adapters.postgres.engine.database import Database

_WATCH_S: Final = 12.0
"""Longer than the pause between two heartbeats of a broker, or two reports of the plugin."""
_POLL_S: Final = 0.25
_FIRST_WITH_KAFKA_REPORTS: Final = "0019"

_LISTENER: Final = text(f"""
SELECT EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND query LIKE 'LISTEN "{CHANNEL}"%')
""")
_LEASES: Final = (
    "SELECT 'broker ' || broker_id AS name, lease_expires_at AS sign FROM broker WHERE alive AND "
    "lease_expires_at > now()"
)
_KAFKA_REPORTS: Final = f"""
SELECT 'the plugin of Apache Kafka''s broker ' || broker_id, reported_at
FROM kafka_broker
WHERE reported_at > now() - interval '{_WATCH_S} s'
"""
_FEATURES: Final = text(
    "SELECT broker_id, features FROM broker WHERE alive AND lease_expires_at > now()"
)


async def check_may_migrate(database: Database, current: str) -> None:
    """Raises `PreconditionError` if a process that is older than the previous release is running.

    `current` is the revision of the database's schema. If the schema is older than the previous
    release's, any running process is too old. Otherwise only the brokers' levels are checked. The
    check changes nothing.
    """
    if current >= previous_release.SCHEMA:
        running = await _unsupported_broker(database)
    elif await database.scalar(_LISTENER):  # A metadata service keeps a LISTEN session open.
        running = "a metadata service"
    else:
        running = await _renewing_process(database, current)
    if running:
        raise PreconditionError(
            f"{running} of a release before {previous_release.VERSION} is running, so the schema "
            f"stays at {current}; a rolling upgrade is possible only from "
            f"{previous_release.VERSION}. Either stop all of Aquifer's services and brokers and "
            f"migrate again, or first upgrade all of them to {previous_release.VERSION}",
            reason=ErrorReason.SCHEMA_MISMATCH,
            metadata={"found": current},
        )


async def _unsupported_broker(database: Database) -> str | None:
    """Names a broker that an unfinished upgrade to the previous release has left behind."""
    for broker_id, features in await database.rows(_FEATURES):
        if previous_release.split_level(features)[1] < previous_release.LEVEL:
            return f"broker {broker_id}"
    return None


async def _renewing_process(database: Database, current: str) -> str | None:
    """Returns the name of a broker that renews its lease or its report within `_WATCH_S`, or None.

    This finds a running cluster even if a connection pooler hides the metadata service's session.
    It waits for a renewal because a killed broker's lease still lasts a while.
    """
    has_reports = current >= _FIRST_WITH_KAFKA_REPORTS
    query = text(f"{_LEASES} UNION ALL {_KAFKA_REPORTS}" if has_reports else _LEASES)
    # Each row is a process's name with the time of its lease or report, so a renewal is a new row.
    initial_heartbeats = set(map(tuple, await database.rows(query)))
    if not initial_heartbeats:
        return None
    for _ in range(round(_WATCH_S / _POLL_S)):
        await asyncio.sleep(_POLL_S)
        heartbeats = set(map(tuple, await database.rows(query)))
        if not heartbeats:
            break  # All leases and reports have run out.
        if renewed := heartbeats - initial_heartbeats:
            name, _ = min(renewed)
            return str(name)
    return None
