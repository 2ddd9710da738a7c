"""Exports the cluster manifest from PostgreSQL, and runs the steps of a recovery.

Each export has a *sequence* number. `stored_sequence` is the highest one in the bucket; if it is
above the database's, the database has lost commits and is marked as *outdated*. A recovery begins
with `restore`, and completes once every awaited broker has reported its logs and the rebuilt
journal is stored.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import asdict
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.database_position import REBUILD_REMEDY
from aquifer_core.cluster_metadata.recovery import AWAITED_JOURNAL
from aquifer_core.errors import (
    ConcurrentUpdateError,
    ErrorReason,
    InvalidConfigurationError,
    PreconditionError,
)
from aquifer_core.journal.shards import FIRST_SHARD
from sqlalchemy import delete, exists, func, select, text, update
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres import tables
from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid
from aquifer_metadata.adapters.postgres.engine.change_signal import CLUSTER, ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.recovery import manifest
from aquifer_metadata.adapters.postgres.recovery.awaited import DEMAND, HAD_BROKERS
from aquifer_metadata.adapters.postgres.recovery.completion import adopted_strays, complete
from aquifer_metadata.adapters.postgres.recovery.decisions import (
    Prepared,
    await_markers,
    marker_rounds,
    prepared_transactions,
)
from aquifer_metadata.adapters.postgres.recovery.erasures import DUE, start_erasures
from aquifer_metadata.adapters.postgres.recovery.journal import store_part
from aquifer_metadata.adapters.postgres.recovery.manifest_cache import ManifestCache
from aquifer_metadata.adapters.postgres.recovery.positions import mark_outdated, record_rebuild
from aquifer_metadata.adapters.postgres.recovery.restore import restore
from aquifer_metadata.adapters.postgres.recovery.state import RecoveryState, load_state, save_state
from aquifer_metadata.adapters.postgres.remote_log.fates import Fates
from aquifer_metadata.adapters.postgres.tables import read_wal_files
from aquifer_metadata.domain.recovery import ports
from aquifer_metadata.domain.rollback import OUTDATED


class _StatusRow(NamedTuple):
    """The columns of `cluster_recovery` are None until that table has its row."""

    cluster_id: str
    version: int
    idle_versions: int
    manifest_sequence: int | None
    outdated: bool | None
    awaited_brokers: Sequence[int] | None
    live_brokers: Sequence[int]


# Every manager asks for this once a second.
_STATUS: Final = Query(
    _StatusRow,
    DriverStatement("""
    SELECT cluster_id, version, idle_versions, manifest_sequence, outdated, awaited_brokers,
      ARRAY(SELECT broker_id FROM broker WHERE alive AND lease_expires_at > now() ORDER BY broker_id)
        AS live_brokers
    FROM cluster LEFT JOIN cluster_recovery ON true
    """),
)


class _ExportRow(NamedTuple):
    cluster_id: str
    manifest_sequence: int
    outdated: bool
    manifest_digest: str | None


_LAST_EXPORT: Final = Query(
    _ExportRow,
    text(
        "SELECT cluster_id, manifest_sequence, outdated, manifest_digest FROM cluster, "
        f"cluster_recovery WHERE NOT EXISTS ({DUE})"
    ),
)


class SqlRecoveryStore:
    """Implements `RecoveryStore`."""

    def __init__(
        self,
        database: Database,
        signal: ChangeSignal,
        fates: Fates,
        *,
        max_partitions: int,
        has_grace: bool = True,
        are_markers_mirrored: Callable[[], Awaitable[bool]] | None = None,
    ) -> None:
        """Creates the store.

        Args:
            max_partitions: The limit per topic, against which the brokers' logs are checked.
            has_grace: Whether a grace period protects the deletions that were marked recently.
            are_markers_mirrored: Returns whether coordinators mirror each round to the bucket
                before they answer. The markers of complete transactions are then in the bucket
                already, so a manifest need not wait for the mirror.
        """
        self._are_markers_mirrored = are_markers_mirrored
        self._database = database
        self._signal = signal
        self._fates = fates
        self._max_partitions = max_partitions
        self._has_grace = has_grace
        self._cache = ManifestCache()
        self._exporting = asyncio.Lock()  # Calls of the cache must not overlap.

    async def status(self) -> ports.RecoveryStatus:
        [row] = await self._database.fetch(_STATUS)
        return ports.RecoveryStatus(
            cluster_id=row.cluster_id,
            version=row.version,
            revision=row.version - row.idle_versions,
            manifest_sequence=row.manifest_sequence or 0,
            outdated=bool(row.outdated),
            awaited_brokers=row.awaited_brokers or (),
            live_brokers=row.live_brokers,
        )

    async def export(
        self,
        cluster_id: str,
        stored_sequence: int,
        *,
        skip_unchanged: bool = False,
        is_awaited: bool = False,
    ) -> ports.Export:
        """Returns a new sequence number with the encoded manifest, which is empty if none should be stored.

        The number is committed before the snapshot is read, so a manifest is newer than any
        database backup with a lower number.

        Args:
            skip_unchanged: Return no data and no new number if the stored manifest is still
                current.
            is_awaited: Requests wait for this manifest, so export it even if the cluster has no
                topic.
        """
        async with self._exporting:
            if skip_unchanged and (same := await self._unchanged(cluster_id, stored_sequence)):
                return same
            return await self._export(cluster_id, stored_sequence, is_awaited=is_awaited)

    async def require_exports(self, stored_sequences: Mapping[str, int]) -> None:
        status = await self.status()
        if (stored := stored_sequences.get(status.cluster_id, 0)) > status.manifest_sequence:
            await self.export(status.cluster_id, stored)

    async def _unchanged(self, cluster_id: str, stored_sequence: int) -> ports.Export | None:
        """Returns an export without data if the stored manifest is still current, and otherwise None.

        The stored manifest is current if it is the last export, and a new one would have the same
        content.
        """

        async def work(connection: AsyncConnection) -> ports.Export | None:
            values = {"has_grace": self._has_grace}
            # There is no row before the first export, or while the deletion of a topic's segments
            # is due. A new export would start that deletion.
            last = await _LAST_EXPORT.one_or_none(connection, values)
            if last is None or last.outdated:
                return None
            if (last.cluster_id, last.manifest_sequence) != (cluster_id, stored_sequence):
                return None
            await self._cache.refresh(connection)
            encoded = self._cache.encoded()
            if last.manifest_digest != f"{stored_sequence}:{encoded.digest}":
                return None
            # A prepared transaction may lack its markers, so its outcome needs a new manifest. The
            # call returns two lists of such transactions, and `any` tests both.
            if any(await prepared_transactions(connection)):
                return None
            return ports.Export(
                stored_sequence,
                settled_version=self._cache.settled_version,
                used_percent=encoded.used_percent,
                is_unchanged=True,
            )

        return await self._database.snapshot(work)

    async def _export(
        self, cluster_id: str, stored_sequence: int, *, is_awaited: bool
    ) -> ports.Export:
        """Commits the next sequence number, and then encodes the manifest from a snapshot.

        The result also names, for each shard, the round that must be mirrored before the manifest
        is stored. The result has no manifest in these cases:

        - Another export has taken a later number meanwhile.
        - No broker node has registered.
        - The cluster has no topic, and no manifest is stored or awaited.
        - The manifest is too large.

        Raises:
            ConcurrentUpdateError: The database has another cluster id.
            PreconditionError: The database is outdated.
        """

        async def advance(connection: AsyncConnection) -> RecoveryState:
            """Takes the next sequence number, or marks the database as outdated."""
            changes = await change_log.begin(connection)
            if changes.cluster_id != cluster_id:
                raise ConcurrentUpdateError(f"the cluster id is now {changes.cluster_id}")
            state = await load_state(connection)
            if state.outdated:
                return state
            if stored_sequence > state.manifest_sequence:
                await mark_outdated(changes, state)
            else:
                state.manifest_sequence += 1
                # A manifest lists only the deletions that have started, so start the due ones.
                await start_erasures(connection, has_grace=self._has_grace)
                await save_state(connection, state)
            return state

        async def snapshot(connection: AsyncConnection) -> Prepared | None:
            """Refreshes the cache and returns the prepared transactions. None skips the export."""
            overtaken = (await load_state(connection)).manifest_sequence != state.manifest_sequence
            if overtaken or not await connection.scalar(text(f"SELECT {HAD_BROKERS}")):
                return None
            await self._cache.refresh(connection)
            return await prepared_transactions(connection)

        state = await self._database.write(advance)
        if state.outdated:
            raise PreconditionError(OUTDATED, reason=ErrorReason.NOT_READY)
        sequence, prepared = state.manifest_sequence, await self._database.snapshot(snapshot)
        if prepared is None or not (self._cache.has_topics or stored_sequence or is_awaited):
            return ports.Export(sequence)
        # The manifest can have the group offsets of a committed transaction, so the transaction's
        # outcome must survive with it. A prepared transaction either completes shortly, or its
        # decision goes into the manifest. A complete transaction's markers must reach the mirror.
        late_decisions = await await_markers(self._database, prepared.others)
        is_mirrored = self._are_markers_mirrored and await self._are_markers_mirrored()
        rounds_to_mirror = {} if is_mirrored else await marker_rounds(self._database)
        encoded = self._cache.encoded([*prepared.decisions, *late_decisions])
        if encoded.used_percent >= 100:
            return ports.Export(sequence, used_percent=encoded.used_percent)
        # `_unchanged` compares later manifests with this digest.
        await self._database.execute(
            update(tables.cluster_recovery)
            .where(tables.cluster_recovery.c.manifest_sequence == sequence)
            .values(manifest_digest=f"{sequence}:{encoded.digest}")
        )
        data, settled_version = b"".join(encoded.members), self._cache.settled_version
        first_shard_round = rounds_to_mirror.pop(FIRST_SHARD, 0)
        return ports.Export(
            sequence,
            data,
            first_shard_round,
            settled_version,
            encoded.used_percent,
            other_journal_sequences=rounds_to_mirror,
        )

    async def restore(self, data: bytes, options: ports.RestoreOptions) -> ports.RestoreResult:
        """Begins a recovery from the manifest in `data`, or from the database alone if none is stored."""
        stored = await asyncio.to_thread(manifest.decode, data) if options.sequence else None

        async def work(connection: AsyncConnection) -> ports.RestoreResult:
            result = await restore(connection, stored, options)
            if result.version:  # 0 if nothing was restored
                await record_rebuild(connection)
            return result

        result = await self._database.write(work)
        self._signal.changed(CLUSTER)
        self._signal.changed(DEMAND)
        return result

    async def restore_journal(self, part: ports.JournalPart) -> None:
        async def work(connection: AsyncConnection) -> None:
            changes = await change_log.begin(connection)
            if await store_part(connection, part):
                await self._stop_awaiting(changes, await load_state(connection), AWAITED_JOURNAL)

        await self._database.write(work)
        self._signal.changed(CLUSTER)

    async def read_wal_files(self) -> Sequence[tuple[int, bytes]]:
        query = select(read_wal_files).order_by(read_wal_files.c.version.desc())
        return [(row.version, row.files) for row in await self._database.rows(query)]

    async def forget_read_wal_files(self) -> None:
        await self._database.execute(delete(read_wal_files))

    async def report(self, report: ports.LogReport) -> ports.ReportResult:
        """Handles a starting broker's report of its logs, and returns whether the broker may start.

        The broker may start once the result has no `awaited_brokers`. `recovered` tells it that
        this is its first start after a restore, and `adopted_strays` then lists the `*-stray` logs
        that brokers must use again.

        During a recovery the report is recorded, and the last awaited one completes the recovery.
        At other times, a log that is newer than the database marks the database as outdated.

        Raises:
            InvalidConfigurationError: The logs are another cluster's or are invalid, or the
                database is outdated.
        """

        async def work(connection: AsyncConnection) -> ports.ReportResult | str:
            changes = await change_log.begin(connection)
            state = await load_state(connection)
            if state.awaited_brokers:
                await self._record(changes, state, report)
            else:
                _check_cluster_id(changes, report)
                if state.outdated:
                    return OUTDATED
                if problem := await _newer_log(connection, report):
                    await mark_outdated(changes, state)
                    return problem
            # The broker has reported to a recovery, and has not registered since.
            is_first_start_after_restore = select(
                exists().where(tables.recovery_report.c.broker_id == report.broker_id)
                & ~exists().where(tables.broker.c.broker_id == report.broker_id)
            )
            recovered = bool(await connection.scalar(is_first_start_after_restore))
            return ports.ReportResult(
                awaited_brokers=state.awaited_brokers,
                recovered=recovered,
                adopted_strays=await adopted_strays(connection)
                if recovered and not state.awaited_brokers
                else (),
            )

        # `work` returns a problem as text instead of raising it, so that the outdated mark commits.
        result = await self._database.write(work)
        if isinstance(result, str):
            raise InvalidConfigurationError(result)
        return result

    async def _record(
        self, changes: ClusterTransaction, state: RecoveryState, report: ports.LogReport
    ) -> None:
        """Stores a broker's logs during a recovery, and stops waiting for that broker.

        If the cluster id is still unknown, the id on the broker's disk becomes the cluster's.
        """
        connection = changes.connection
        if state.cluster_id_unknown and report.cluster_id:
            changes.cluster_id, state.cluster_id_unknown = report.cluster_id, False
            await connection.execute(update(tables.cluster).values(cluster_id=report.cluster_id))
        _check_cluster_id(changes, report)
        if report.broker_id < 0:  # No broker has a negative id, and -1 is `AWAITED_JOURNAL`.
            return
        for log in (*report.logs, *report.strays):
            if not 0 <= log.partition < self._max_partitions:
                raise InvalidConfigurationError(
                    f"directory {log.topic}-{log.partition} exceeds the limit of {self._max_partitions}"
                    " partitions per topic; move it out of log.dirs"
                )
        values = {
            "logs": [asdict(log) for log in report.logs],
            "strays": [asdict(stray) for stray in report.strays],
        }
        await connection.execute(
            insert(tables.recovery_report)
            .values(broker_id=report.broker_id, **values)
            .on_conflict_do_update(index_elements=["broker_id"], set_=values)
        )
        await self._stop_awaiting(changes, state, report.broker_id)

    async def _stop_awaiting(
        self, changes: ClusterTransaction, state: RecoveryState, awaited: int
    ) -> None:
        """Removes a broker, or the journal, from those awaited, and completes the recovery if none is left."""
        state.awaited_brokers = [
            broker_id for broker_id in state.awaited_brokers if broker_id != awaited
        ]
        if not state.awaited_brokers:
            await complete(changes, state, self._fates)
        await save_state(changes.connection, state)


def _check_cluster_id(changes: ClusterTransaction, report: ports.LogReport) -> None:
    if report.cluster_id not in ("", changes.cluster_id):
        raise InvalidConfigurationError(
            f"log.dirs belongs to cluster {report.cluster_id!r}, but the metadata service has "
            f"cluster {changes.cluster_id!r}; check log.dirs and aquifer.metadata.endpoints. If "
            f"the database was lost, {REBUILD_REMEDY}"
        )


async def _newer_log(connection: AsyncConnection, report: ports.LogReport) -> str:
    """Describes a reported log whose leader epoch is above the database's, or returns an empty string.

    Such a log shows that the database has lost commits. On disks without a database position,
    nothing else reveals that.
    """
    columns = tables.topic_partition.c
    # A partition without an ISR takes its next epoch from its replicas' logs.
    query = select(columns.topic_id, columns.partition, columns.leader_epoch).where(
        columns.replicas.contains([report.broker_id]), func.cardinality(columns.isr) > 0
    )
    epochs = {
        (str(from_uuid(row.topic_id)), row.partition): row.leader_epoch
        for row in await connection.execute(query)
    }
    for log in report.logs:
        database_epoch = epochs.get((log.topic_id, log.partition), log.leader_epoch)
        if log.leader_epoch > database_epoch:
            return (
                f"the database is out of date: {log.topic}-{log.partition} has leader epoch"
                f" {log.leader_epoch} on disk and {database_epoch} in the database; {REBUILD_REMEDY}"
            )
    return ""
