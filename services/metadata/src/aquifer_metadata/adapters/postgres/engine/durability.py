"""Knows whether commits survive the loss of PostgreSQL's machine.

A commit returns without a standby whenever `synchronous_standby_names` is empty, and Patroni
empties it and fills it again as standbys come and go. The setting's present value therefore says
nothing about a past commit, and most roles cannot see how far a standby has got. So the service
makes one commit under a synchronous configuration, which takes all earlier ones to the standby too.
That proof holds for all later commits until the server reloads its configuration, restarts or is
replaced, each of which every role can see.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final, NamedTuple

import structlog
from aquifer_core.errors import AquiferError
from aquifer_core.runtime.gathered import RequestBatcher
from sqlalchemy import text
from sqlalchemy.exc import SQLAlchemyError

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.domain.durability import (
    Basis,
    DurabilityReport,
    Receiver,
    Replication,
    Requirement,
)

logger = structlog.get_logger(__name__)

POLL_INTERVAL_S: Final = 1.0
REWRITE_A_ROW: Final = text("UPDATE producer_id_block SET next_producer_id = next_producer_id")
"""Changes nothing, but its commit waits for the synchronous standbys."""

_SETTLED: Final = timedelta(seconds=3)
"""Commits begin to wait only once the checkpointer has reloaded the configuration too, which a checkpoint can delay."""
# It reloads before it sleeps. Only roles with pg_read_all_stats see it, so others have to rely on `_SETTLED` alone.
_IS_CHECKPOINTER_BUSY: Final = text("""
SELECT EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'checkpointer'
  AND coalesce(wait_event, '') NOT IN ('CheckpointerMain', 'CheckpointWriteDelay'))
""")
_MAX_CALLERS: Final = 4096


class _ServerRow(NamedTuple):
    """What the server says of itself. Each of `receivers` is a name, and whether it is a standby."""

    server_run: str
    configured_at: datetime
    at: datetime
    has_fsync: bool
    standby_names: str
    receivers: Sequence[tuple[str, bool]]
    idle_slots: Sequence[str]


# A crash resets the statistics, but does not restart the postmaster. pg_basebackup confirms
# nothing. Only roles with pg_read_all_stats see LSNs, so others know a WAL archiver only by its
# name.
_OBSERVE: Final = Query(
    _ServerRow,
    DriverStatement("""
    SELECT concat(pg_postmaster_start_time(), pg_stat_get_bgwriter_stat_reset_time()) AS server_run,
      pg_conf_load_time() AS configured_at,
      statement_timestamp() AS at,
      current_setting('fsync') = 'on' AS has_fsync,
      current_setting('synchronous_standby_names') AS standby_names,
      (SELECT coalesce(
         json_agg(json_build_array(
           application_name,
           application_name NOT IN ('pg_receivewal', 'barman_receive_wal')
             AND (flush_lsn IS NULL OR replay_lsn IS NOT NULL)
             AND NOT EXISTS (
               SELECT FROM pg_replication_slots WHERE slot_type = 'logical' AND active_pid = pid))),
         '[]')
       FROM pg_stat_replication
       WHERE application_name NOT IN ('pg_basebackup', 'barman_streaming_backup')) AS receivers,
      ARRAY(
        SELECT slot_name::text FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT active
      ) AS idle_slots
    """),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Observation:
    """One look at the server. The times are those of its clock.

    Attributes:
        server_run: Differs after a restart, and between servers.
        configured_at: When the session last loaded the configuration. It does so before its next statement.
    """

    server_run: str
    configured_at: datetime
    at: datetime
    replication: Replication

    def continues(self, earlier: _Observation) -> bool:
        """Whether every commit since an earlier, synchronous observation has waited for a standby.

        That holds if the same server run still requires the same standbys, and has not reloaded its
        configuration since.
        """
        return (
            self.replication.is_synchronous
            and self.server_run == earlier.server_run
            and self.configured_at < earlier.at
            and self.replication.requirement == earlier.replication.requirement
        )


class Durability:
    """Tells whether commits are known to survive the loss of the database's machine.

    The *basis* of that knowledge is the operator's statement, or a *proof*: the observation of the
    server just before a commit that reached a synchronous standby. Its owner calls `poll` every
    `POLL_INTERVAL_S`.
    """

    def __init__(self, database: Database, *, is_stated: bool) -> None:
        """`is_stated` means that the operator has stated that commits survive."""
        self._database = database
        self._is_stated = is_stated
        self._proof: _Observation | None = None
        self._observations: RequestBatcher[None, _Observation] = RequestBatcher(
            self._observe, most_together=_MAX_CALLERS
        )

    @property
    def basis(self) -> Basis:
        """Why commits were known to survive at the last observation. It costs no statement."""
        if self._is_stated:
            return Basis.STATED
        return Basis.NEITHER if self._proof is None else Basis.STANDBY

    async def protects_commits(self) -> bool:
        """Returns whether every commit that returned before this call is known to survive.

        If there is a proof, the server is observed again to check that the proof still holds.
        Concurrent callers share that statement. If the statement fails, the result is False.
        """
        if (proof := self._proof) is None:
            return self._is_stated
        try:
            return (await self._observations.answer(None)).continues(proof)
        except (AquiferError, SQLAlchemyError) as error:
            logger.info("standby_check_failed", error=str(error))
            return False

    async def poll(self) -> None:
        """Drops a proof that has ended, and tries to obtain one if a synchronous standby is configured.

        To obtain a proof, it observes the server, makes a commit, and observes the server again.
        If both observations show the same synchronous configuration, the commit has waited for a
        standby. Each observation also drops a proof that has ended. Raises the errors of
        `Database`.
        """
        if self._is_stated:
            return
        before = await self._observations.answer(None)
        # Commits wait for a standby only once the checkpointer has loaded the configuration too.
        # So the configuration must be some seconds old, and the checkpointer must not be busy.
        is_settled = before.at - before.configured_at >= _SETTLED
        if self._proof is None and before.replication.is_synchronous and is_settled:
            async with self._database.deadline(statements=1):
                if await self._database.scalar(_IS_CHECKPOINTER_BUSY):
                    return
                has_written = await self._database.execute(REWRITE_A_ROW)
            if has_written and (await self._observations.answer(None)).continues(before):
                self._proof = before
                logger.info("synchronous_standby_found")

    async def report(self) -> DurabilityReport:
        """Looks at the server, and returns the basis and the advice. Raises the errors of `Database`."""
        return (await self._observations.answer(None)).replication.report(self.basis)

    async def _observe(self, callers: Sequence[None]) -> list[_Observation]:
        """Observes the server once for a batch of callers, and drops the proof if it does not hold."""
        database = self._database.reserved
        async with database.deadline(statements=1):
            [row] = await database.fetch(_OBSERVE)
        observation = _Observation(
            server_run=row.server_run,
            configured_at=row.configured_at,
            at=row.at,
            replication=Replication(
                has_fsync=row.has_fsync,
                requirement=Requirement.parse(row.standby_names),
                receivers=[Receiver(name, is_standby) for name, is_standby in row.receivers],
                idle_slots=row.idle_slots,
            ),
        )
        if self._proof is not None and not observation.continues(self._proof):
            self._proof = None
            logger.info("synchronous_standby_in_doubt")
        return [observation] * len(callers)
