"""Decides which process may have a broker id. Callers hold the cluster's lock.

A *claim* reserves an id from the start of a process to its registration, which replaces the claim
with a lease. An `incarnation` identifies one run of a process. No two running processes share a
`lock_id`. A claim's row stays after the registration, so that a restarted process can show by its
`lock_id` that the registered process is gone.

A lease counts until the service has expired it (`alive` is false), not until its end time: while
the database is unavailable all leases run out, and their holders must get the chance to renew them.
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
        longest: The longest time that any claim lasts. An earlier claim with more time left was
            made before the clock was set back, so it is ignored.

    Raises:
        PreconditionError: Another process has the id (STALE_BROKER_EPOCH).
    """
    if registered is not None and registered.incarnation == claim.incarnation:
        return  # This process has registered already, so it needs no claim.
    last_claim = await _find(connection, claim.broker_id, longest)
    # With the same `lock_id`, the last claim is from this process or from one that has ended.
    may_belong_to_another = last_claim is None or last_claim.lock_id != claim.lock_id
    if may_belong_to_another:
        if last_claim is not None and last_claim.is_live:
            raise _starting(last_claim)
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
    """Checks that a registering broker may have its id, and ends its claim, which a lease replaces.

    `announced` is the registering broker. `registered` is the id's row in the broker table, which
    describes the id's *holder*. A broker that made the last claim is always accepted. Any other is
    refused in these cases:

    - Another process has a live claim.
    - The holder is alive, and registered with a claim.
    - The holder is alive, and shares no log directory with the broker, so it is another broker.

    Stored by 0.2.0: registrations without a claim, whose brokers only the directory ids tell apart.

    Raises:
        PreconditionError: Another process has the id (STALE_BROKER_EPOCH).
    """
    last_claim = await _find(connection, announced.broker_id, longest)
    of_broker = broker_claim.c.broker_id == announced.broker_id
    if last_claim is not None and last_claim.incarnation == announced.incarnation:
        ended = func.to_timestamp(0)  # The claim expires, but its row stays for the `lock_id`.
        await connection.execute(update(broker_claim).where(of_broker).values(expires_at=ended))
        return
    if last_claim is not None and last_claim.is_live:
        raise _starting(last_claim)
    if registered is not None and registered.alive:
        holder_has_claimed = (
            last_claim is not None and last_claim.incarnation == registered.incarnation
        )
        if holder_has_claimed:
            raise _running(registered)
        both_have_log_dirs = announced.log_dirs and registered.log_dirs
        if both_have_log_dirs and {*announced.log_dirs}.isdisjoint(registered.log_dirs):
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
