"""Tracks, in PostgreSQL, the demand for a new cluster manifest.

Manifests are numbered. The only row of `awaited_manifest` has the number that a caller waits for,
and the number of the last manifest that was stored. A *writer* is a process that stores manifests
in the bucket. Writers take *turns*, so that one at a time meets the demand.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from sqlalchemy import text

from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal, Subscription
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.domain.recovery.awaited import Changes, Ticket

DEMAND: Final = "manifest"
"""The key of the signal that the row of `awaited_manifest` has changed."""

HAD_BROKERS: Final = (
    "EXISTS (SELECT FROM broker) OR EXISTS (SELECT FROM cluster WHERE removed_broker_epoch > 0)"
)
"""There are no brokers in a new database, beside Apache Kafka, or during a recovery, and so there
is no manifest to write.
"""

_LAST_EXPORT: Final = "coalesce((SELECT manifest_sequence FROM cluster_recovery), 0)"
NEXT_EXPORT: Final = f"{_LAST_EXPORT} + 1"
"""The number of the first manifest that is sure to have all that the statement sees."""

_TURN_S: Final = 2.0
_UNSIGNALLED_POLL_S: Final = 0.1
# Nothing else ends the waiting once an operator has removed the storage services for good.
_USES_BUCKET: Final = "(SELECT coalesce(bool_or(broker_log_address <> ''), true) FROM broker)"
_WANT: Final = Query(
    Ticket,
    text(f"""
    UPDATE awaited_manifest
    SET wanted_sequence = greatest(wanted_sequence, {NEXT_EXPORT}),
      overdue_since = coalesce(overdue_since, now())
    WHERE ({HAD_BROKERS}) AND {_USES_BUCKET}
    RETURNING {NEXT_EXPORT} AS sequence, stored_sequence,
      CAST(extract(epoch FROM now() - overdue_since) AS float8) AS overdue_s
    """),
)
_STORED: Final = text("SELECT stored_sequence FROM awaited_manifest")
_OVERDUE: Final = text(
    f"SELECT CAST(extract(epoch FROM now() - overdue_since) AS float8) FROM awaited_manifest WHERE {_USES_BUCKET}"
)
_IS_FREE: Final = "wanted_sequence > stored_sequence AND coalesce(claimed_until < now(), true)"
_LOOK: Final = text(f"SELECT {_IS_FREE} FROM awaited_manifest")
_REGISTER: Final = text("INSERT INTO awaited_manifest (id) VALUES (1) ON CONFLICT DO NOTHING")
_CLAIM: Final = text(f"""
UPDATE awaited_manifest
SET claimed_until = now() + interval '{_TURN_S} seconds'
WHERE {_IS_FREE}
RETURNING (SELECT cluster_id FROM cluster)
""")
# A number above the last export's is one of a database that has been replaced.
_END_TURN: Final = text(f"""
UPDATE awaited_manifest
SET claimed_until = NULL,
  stored_sequence = greatest(stored_sequence, :sequence),
  overdue_since = CASE
    WHEN :sequence <= stored_sequence THEN overdue_since
    WHEN :sequence < wanted_sequence THEN now()
  END
WHERE :cluster_id = (SELECT cluster_id FROM cluster) AND :sequence <= {_LAST_EXPORT}
""")


class _Changes:
    def __init__(self, signal: ChangeSignal, subscription: Subscription) -> None:
        self._signal = signal
        self._subscription = subscription

    async def wait(self, at_most_s: float) -> None:
        # No signal says that the turn of a lost writer has ended.
        poll_s = _TURN_S if self._signal.is_listening else _UNSIGNALLED_POLL_S
        await self._subscription.wait(min(at_most_s, poll_s))


class SqlManifestDemand:
    """Implements `ManifestDemand`. The cluster has a writer if the table has its row."""

    def __init__(self, database: Database, signal: ChangeSignal) -> None:
        self._database = database
        self._signal = signal

    @contextmanager
    def changes(self) -> Iterator[Changes]:
        with self._signal.subscribe(DEMAND) as subscription:
            yield _Changes(self._signal, subscription)

    async def want(self) -> Ticket | None:
        ticket = await self._database.write_once(_WANT.one_or_none)
        if ticket is not None:
            self._signal.changed(DEMAND)
        return ticket

    async def stored_sequence(self) -> int | None:
        sequence: int | None = await self._database.scalar(_STORED)
        return sequence

    async def overdue_s(self) -> float:
        return await self._database.scalar(_OVERDUE) or 0.0

    async def claim(self) -> str | None:
        """Takes the turn to write a manifest, and returns the cluster id.

        Returns None if no manifest is wanted, or if another writer has the turn. The first call
        creates the row, which records that the cluster has a writer.
        """
        # `is_free` is True if a manifest is wanted and nobody has the turn, and None if the row is
        # missing. The write below checks again, and returns None if another writer was faster.
        if (is_free := await self._database.scalar(_LOOK)) is None:
            await self._database.execute(_REGISTER)
        if not is_free:
            return None
        cluster_id: str | None = await self._database.write_once(
            lambda connection: connection.scalar(_CLAIM)
        )
        return cluster_id

    async def end_turn(self, cluster_id: str, sequence: int) -> None:
        values = {"cluster_id": cluster_id, "sequence": sequence}
        await self._database.write_once(lambda connection: connection.execute(_END_TURN, values))
        self._signal.changed(DEMAND)
