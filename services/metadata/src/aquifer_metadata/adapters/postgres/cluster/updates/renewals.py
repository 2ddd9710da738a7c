"""Renews brokers' leases, and the claims that reserve ids for starting brokers, without waiting for any lock.

It uses the database's reserved connections. A renewal that is not possible this way is left to the
caller's slower path.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.topology import STATELESS_FEATURE
from aquifer_core.concurrency.shielding import shielded
from aquifer_core.runtime.gathered import RequestBatcher

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.domain.cluster import BrokerClaim, RenewedLease

_MAX_BATCH: Final = 1_000
_LENGTH_MS: Final = f"""CASE WHEN '{STATELESS_FEATURE}' = ANY (features)
  THEN CAST(%(stateless_lease_ms)s AS bigint) ELSE CAST(%(lease_ms)s AS bigint) END"""


class _RenewedRow(NamedTuple):
    """A renewed lease, and the cluster's version."""

    broker_id: int
    broker_epoch: int
    lease_ms: int
    version: int


_RENEW: Final = Query(
    _RenewedRow,
    DriverStatement(f"""
    UPDATE broker SET lease_expires_at = clock_timestamp() + interval '1 millisecond' * {_LENGTH_MS}
    WHERE broker_id IN (
      SELECT broker_id FROM broker WHERE alive AND (broker_id, broker_epoch) IN (
        SELECT * FROM unnest(CAST(%(broker_ids)s AS int[]), CAST(%(broker_epochs)s AS bigint[])))
      FOR UPDATE SKIP LOCKED)
    RETURNING broker_id, broker_epoch, {_LENGTH_MS} AS lease_ms, (SELECT version FROM cluster) AS version
    """),
)
# A claim in its last moments is left to the cluster's lock, under which another process may be taking it.
_EXTEND_CLAIM: Final = DriverStatement("""
UPDATE broker_claim SET expires_at = clock_timestamp() + interval '1 millisecond' * %(lease_ms)s
WHERE broker_id IN (
  SELECT broker_id FROM broker_claim
  WHERE (broker_id, incarnation, lock_id) = (%(broker_id)s, %(incarnation)s, %(lock_id)s)
    AND expires_at > clock_timestamp() + interval '1 millisecond' * %(lease_ms)s / 4
  FOR UPDATE SKIP LOCKED)
RETURNING broker_id
""")

_Registration = tuple[int, int]
"""A broker's id and epoch."""


class Renewals:
    """Handles the usual case of a renewal. Concurrent heartbeats share one statement."""

    def __init__(self, database: Database, *, lease_ms: int, stateless_lease_ms: int) -> None:
        self._database = database.reserved
        self._lengths = {"lease_ms": lease_ms, "stateless_lease_ms": stateless_lease_ms}
        self._batcher: RequestBatcher[_Registration, RenewedLease | None] = RequestBatcher(
            self._renew_all, most_at_once=2, most_together=_MAX_BATCH
        )

    async def renew(self, broker_id: int, broker_epoch: int) -> RenewedLease | None:
        """Renews a lease. Returns None if the lease has ended, or its row is locked.

        The renewal is written even if the caller stops waiting, because a slow service should not
        cost a broker its lease.
        """

        async def work() -> RenewedLease | None:
            # A renewal that is written any later would keep a dead broker alive for too long.
            async with asyncio.timeout(self._lengths["lease_ms"] / 1000):
                return await self._batcher.answer((broker_id, broker_epoch))

        return await shielded(self._database.detach(work()))

    async def extend_claim(self, claim: BrokerClaim) -> bool:
        """Extends a claim that the process holds; False if it holds none that is safe to extend."""
        values = {
            "broker_id": claim.broker_id,
            "incarnation": claim.incarnation,
            "lock_id": claim.lock_id,
            "lease_ms": self._lengths["lease_ms"],
        }
        return bool(await self._database.read(partial(_EXTEND_CLAIM.rows, values=values)))

    async def _renew_all(self, registrations: Sequence[_Registration]) -> list[RenewedLease | None]:
        """Renews leases in one statement, and returns each one's result in order; None if not renewed."""
        broker_ids, broker_epochs = map(list, zip(*registrations, strict=True))
        values = {"broker_ids": broker_ids, "broker_epochs": broker_epochs, **self._lengths}
        rows = await self._database.fetch(_RENEW, values)
        renewed = {
            (row.broker_id, row.broker_epoch): RenewedLease(
                lease_ms=row.lease_ms, version=row.version
            )
            for row in rows
        }
        return [renewed.get(registration) for registration in registrations]
