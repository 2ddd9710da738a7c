"""Decides which process may have a broker id. Callers hold the cluster's lock.

A claim covers the time from the start of a process to its registration. Its row stays after that, so
that a restart can show that it has the locks of the registered process.

A lease counts until it was expired, not until its end: while the database is unavailable all leases
run out, and their holders must get the chance to renew them.
"""

from datetime import datetime, timedelta
from typing import NamedTuple

from aquifer_core.cluster_metadata.topology import HELD_UNTIL, BrokerInfo
from aquifer_core.errors import ErrorReason, PreconditionError
from sqlalchemy import delete, func, select, update
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.rows import BrokerRow
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.tables import broker_claim
from aquifer_metadata.domain.cluster import BrokerClaim


class _ClaimRow(NamedTuple):
    """A row of `broker_claim`, and whether the claim still holds."""

    broker_id: int
    incarnation: str
    lock_id: str
    expires_at: datetime
    is_live: bool


async def take(
    connection: AsyncConnection,
    claim: BrokerClaim,
    registered: BrokerRow | None,
    *,
    length: timedelta,
    longest: timedelta,
) -> None:
    """Grants or renews a claim.

    Args:
        registered: The id's row in the broker table.
        length: How long the claim lasts.
        longest: A claim that ends later than this dates from before the clock was set back.

    Raises:
        PreconditionError: Another process has the id (STALE_BROKER_EPOCH).
    """
    if registered is not None and registered.incarnation == claim.incarnation:
        return
    held = await _find(connection, claim.broker_id, longest)
    if held is None or held.lock_id != claim.lock_id:
        if held is not None and held.is_live:
            raise _starting(held)
        if registered is not None and registered.alive:
            raise _running(registered)
    values = {
        "incarnation": claim.incarnation,
        "lock_id": claim.lock_id,
        "expires_at": func.clock_timestamp() + length,
    }
    await connection.execute(
        insert(broker_claim)
        .values(broker_id=claim.broker_id, **values)
        .on_conflict_do_update(index_elements=[broker_claim.c.broker_id], set_=values)
    )


async def redeem(
    connection: AsyncConnection,
    announced: BrokerInfo,
    registered: BrokerRow | None,
    *,
    longest: timedelta,
) -> None:
    """Checks a new registration and ends its claim, which the lease replaces.

    Stored by 0.2.0: registrations without a claim, whose brokers only the directory ids tell apart.

    Raises:
        PreconditionError: Another process has the id (STALE_BROKER_EPOCH).
    """
    held = await _find(connection, announced.broker_id, longest)
    of_broker = broker_claim.c.broker_id == announced.broker_id
    if held is not None and held.incarnation == announced.incarnation:
        ended = func.to_timestamp(0)
        await connection.execute(update(broker_claim).where(of_broker).values(expires_at=ended))
        return
    if held is not None and held.is_live:
        raise _starting(held)
    if registered is not None and registered.alive:
        has_claimed = held is not None and held.incarnation == registered.incarnation
        if has_claimed or (
            announced.log_dirs
            and registered.log_dirs
            and {*announced.log_dirs}.isdisjoint(registered.log_dirs)
        ):
            raise _running(registered)
    await forget(connection, announced.broker_id)


async def forget(connection: AsyncConnection, broker_id: int) -> None:
    """Deletes the claim on an id, if any."""
    await connection.execute(delete(broker_claim).where(broker_claim.c.broker_id == broker_id))


async def _find(
    connection: AsyncConnection, broker_id: int, longest: timedelta
) -> _ClaimRow | None:
    now = func.clock_timestamp()
    is_live = broker_claim.c.expires_at.between(now, now + longest).label("is_live")
    query = select(broker_claim, is_live).where(broker_claim.c.broker_id == broker_id)
    return await Query(_ClaimRow, query).one_or_none(connection)


def _starting(held: _ClaimRow) -> PreconditionError:
    return _in_use(held.broker_id, "a broker that is starting", held.expires_at)


def _running(registered: BrokerRow) -> PreconditionError:
    addresses = ", ".join(
        f"{endpoint['host']}:{endpoint['port']}" for endpoint in registered.endpoints
    )
    return _in_use(registered.broker_id, f"the broker at {addresses}", registered.lease_expires_at)


def _in_use(broker_id: int, holder: str, until: datetime) -> PreconditionError:
    return PreconditionError(
        f"node.id={broker_id} is in use by {holder}",
        reason=ErrorReason.STALE_BROKER_EPOCH,
        metadata={"brokerId": str(broker_id), HELD_UNTIL: str(until.timestamp())},
    )
