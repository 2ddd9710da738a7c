"""The single row of `cluster_recovery`. Writers hold the cluster's row lock."""

import uuid
from collections.abc import Sequence
from dataclasses import asdict, dataclass, fields

from aquifer_core.cluster_metadata.recovery import AWAITED_JOURNAL, JOURNAL_PENDING
from aquifer_core.errors import UnavailableError
from sqlalchemy import func, select
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.tables import broker, cluster_recovery


@dataclass(slots=True, kw_only=True)
class RecoveryState:
    """Progress of exports and of a recovery.

    The database is *current*, *outdated* or *recovering*. It becomes outdated when a database
    position, a stored manifest, the journal's mirror or a broker's log proves that it has lost
    commits. A rebuild's restore clears that mark and fills `awaited_brokers`, which makes the
    database recovering. No broker can register in that state. A broker leaves the list by reporting
    its logs, and the journal leaves it when its rebuild is stored. The transaction that empties the
    list assigns the partitions, and makes the database current. A database that serves only Apache
    Kafka goes directly from outdated to current once its segments are rebuilt.

    A recovery waits for the brokers because the manifest can miss topics and replicas, and brokers
    would set aside the logs that it misses. The cost is that one absent broker blocks the recovery
    until the operator leaves it out. See "Recovery waits for every broker" in
    docs/internals/decisions.md.

    Attributes:
        manifest_sequence: The number of the last export. A stored manifest with a higher one proves
            that the database lost commits.
        outdated: The database was found to have lost commits, and no rebuild has followed.
        awaited_brokers: Not empty while a recovery is in progress. May include `AWAITED_JOURNAL`.
        cluster_id_unknown: The first broker with a surviving disk supplies the cluster id.
        excluded_topic_ids: Deleted topics and other clusters' topics, which recovery must not
            adopt.
        unproven_topic_ids: Stored topics that may belong to another cluster.
        storage_claims: The storage service, not the caller of the restore, is to claim the bucket's
            owner record.
    """

    manifest_sequence: int = 0
    outdated: bool = False
    awaited_brokers: Sequence[int] = ()
    cluster_id_unknown: bool = False
    excluded_topic_ids: Sequence[uuid.UUID] = ()
    unproven_topic_ids: Sequence[uuid.UUID] = ()
    storage_claims: bool = False


async def load_state(connection: AsyncConnection) -> RecoveryState:
    """Reads the recovery state; the default if none was ever saved."""
    query = select(*(cluster_recovery.c[field.name] for field in fields(RecoveryState)))
    row = (await connection.execute(query)).one_or_none()
    return RecoveryState() if row is None else RecoveryState(**row._asdict())


async def save_state(connection: AsyncConnection, state: RecoveryState) -> None:
    """Writes the state."""
    values = asdict(state)
    statement = insert(cluster_recovery).values(id=1, **values)
    await connection.execute(statement.on_conflict_do_update(index_elements=["id"], set_=values))


async def running_brokers(connection: AsyncConnection) -> Sequence[int]:
    """Returns the brokers with an unexpired lease. In a restored backup, `alive` alone is out of date."""
    query = select(broker.c.broker_id).where(broker.c.alive, broker.c.lease_expires_at > func.now())
    return sorted(await connection.scalars(query))


async def check_not_recovering(connection: AsyncConnection) -> None:
    """Keeps brokers from registering before a recovery is complete.

    Raises:
        UnavailableError: A recovery is in progress.
    """
    if awaited := await connection.scalar(select(cluster_recovery.c.awaited_brokers)):
        raise UnavailableError(
            JOURNAL_PENDING
            if AWAITED_JOURNAL in awaited
            else f"recovery is waiting for brokers {awaited}; restart them with this release",
            retry_after_ms=1000,
        )
