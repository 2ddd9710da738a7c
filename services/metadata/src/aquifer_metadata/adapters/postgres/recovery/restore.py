"""The first transaction of a recovery, which restores the cluster manifest and raises every counter.

Three manifests appear here. `stored` is from the bucket, and may be missing. `current` is read from
the database, which may be empty or a backup. `newest` is whichever of the two is newer, and is the
one that is restored.
"""

import uuid
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, replace
from typing import Final

from aquifer_core.cluster_metadata.defaults import ClusterDefault
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.cluster_metadata.hand_over import SealedLog
from aquifer_core.cluster_metadata.metadata_topic import STATE_CONFIG, TopicState
from aquifer_core.cluster_metadata.recovery import (
    AWAITED_JOURNAL,
    EXPIRATION_PAUSED,
    RESTORE_VERSION_GAP,
)
from aquifer_core.cluster_metadata.topology import NO_LEADER, PartitionInfo, TopicInfo
from aquifer_core.errors import ErrorReason, PreconditionError
from aquifer_core.ids import TopicIdPartition
from sqlalchemy import delete, insert, select, text, update
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres import tables
from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.cluster.access import (
    advance_access,
    advance_quotas,
    apply_rows,
)
from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid, insert_partitions, to_uuid
from aquifer_metadata.adapters.postgres.recovery.audit import record_gaps
from aquifer_metadata.adapters.postgres.recovery.decisions import (
    has_unmarked_offsets,
    replace_transactions,
)
from aquifer_metadata.adapters.postgres.recovery.erasures import resume_erasures
from aquifer_metadata.adapters.postgres.recovery.given_up import resume_deletions
from aquifer_metadata.adapters.postgres.recovery.hand_overs import apply_hand_overs
from aquifer_metadata.adapters.postgres.recovery.journal import hold_journal, known_logs
from aquifer_metadata.adapters.postgres.recovery.manifest import (
    COPIED_TABLES,
    ClusterManifest,
    read_manifest,
)
from aquifer_metadata.adapters.postgres.recovery.repeats import POSITION_TABLES, undo_rewinds
from aquifer_metadata.adapters.postgres.recovery.state import (
    RecoveryState,
    load_state,
    running_brokers,
    save_state,
)
from aquifer_metadata.adapters.postgres.recovery.trash import hold_trash
from aquifer_metadata.domain import stateless
from aquifer_metadata.domain.recovery.ports import RestoreOptions, RestoreResult
from aquifer_metadata.domain.topic_names import collision_name

_PRODUCER_ID_LEAD: Final = 2**40
_OFFSETS: Final = {"log_start_offset", "journal_start_offset", "end_offset", "given_up_ms"}

# The current time in microseconds is a lower bound even when no copy of a counter survives. Broker
# epochs follow the version. So do producer ids, because the store's owner record makes it rise even
# when two restores start from the same manifest. They lead it by 12 days of the clock, which the
# lost database's may have been ahead.
_RAISE_COUNTERS: Final = text(f"""
WITH clock AS (SELECT (extract(epoch FROM now()) * 1000000)::bigint AS micros),
producers AS (
  UPDATE producer_id_block
  SET next_producer_id = greatest(:version, micros) + {_PRODUCER_ID_LEAD}
  FROM clock),
watches AS (UPDATE remote_log_partition SET version = greatest(version, micros) FROM clock)
UPDATE cluster
SET cluster_id = :cluster_id,
  version = greatest(:version, micros),
  removed_broker_epoch = 0,
  wal_floor = greatest(wal_epoch, micros / 1000),
  wal_epoch = greatest(wal_epoch, micros / 1000) + 1
FROM clock
""")
# Also cancels a deletion that was undone after the database's backup was taken.
_RESTORE_REMOTE_PARTITION: Final = text("""
INSERT INTO remote_log_partition AS p (
  topic_id, partition, topic, highest_leader_epoch, version, earliest_log_offset)
VALUES (:topic_id, :partition, :topic, -1, 0, :log_start_offset)
ON CONFLICT (topic_id, partition) DO UPDATE SET
  earliest_log_offset = greatest(
    p.earliest_log_offset, excluded.earliest_log_offset, :unrecorded_start),
  delete_state = NULL
""")


async def restore(
    connection: AsyncConnection, stored: ClusterManifest | None, options: RestoreOptions
) -> RestoreResult:
    """Restores the cluster from the stored manifest or the database, whichever is newer.

    The database then waits for the brokers' reports and, if requested, for the rebuilt journal. The
    result says what was restored, and has the new cluster version.

    A dry run writes nothing, and returns the version 0. The same happens if there is nothing to
    recover from: no manifest, no topic, no broker and no journal.

    Raises:
        PreconditionError: The database has another cluster's topics, brokers are running, or there
            is a journal that the caller cannot rebuild.
    """
    await change_log.begin(connection)
    # Step 1: choose the manifest, and describe what will be restored. This step writes nothing.
    state, current = await load_state(connection), await read_manifest(connection)
    newest = _newer_manifest(stored, current, state, options)
    # A database is "refused" if it was new, but its store turned out to be in use. Brokers may have
    # created topics in it before that was noticed, and those topics do not prevent a restore.
    is_refused = await connection.scalar(select(tables.cluster.c.admission)) == "refused"
    if newest.cluster_id != current.cluster_id and current.topics and not is_refused:
        raise PreconditionError(
            f"the database has topics of cluster {current.cluster_id}; restore cluster"
            f" {newest.cluster_id} into an empty database, or use --segments-only",
            reason=ErrorReason.NOT_READY,
        )
    # These two calls edit `newest`. The first undoes the group rewinds of an earlier attempt, and
    # `epochs` is empty unless it did. The second adds the conversions that were sealed later.
    epochs = await undo_rewinds(connection, current, stored) if newest is current and stored else {}
    sealed = apply_hand_overs(newest, options.hand_overs)
    gaps = _gaps(stored, current)
    decisions = [*current.decisions, *(stored.decisions if stored else ())]
    has_no_metadata = stored is None and not current.topics
    restored_ids = {topic.topic_id for topic in newest.topics}
    dropped = [topic for topic in current.topics if topic.topic_id not in restored_ids]
    excluded = [*newest.excluded_topic_ids, *(topic.topic_id for topic in dropped)]
    # Choose the brokers whose reports to wait for. In order of preference, they are those that the
    # caller names, those of `newest` and of an unfinished recovery, those of `stored`, and those
    # that copied the newest segments. Stateless brokers (from `FIRST_ID` on) have no logs.
    copying_brokers = [
        broker_id for broker_id in options.segment_brokers if broker_id < stateless.FIRST_ID
    ]
    # An unfinished recovery may await a broker without replicas, which `newest` does not list.
    awaited_brokers = [
        broker_id for broker_id in state.awaited_brokers if 0 <= broker_id < stateless.FIRST_ID
    ]
    known_brokers = [*newest.brokers, *awaited_brokers] or (
        stored.brokers if stored else copying_brokers
    )
    result = RestoreResult(
        cluster_id=options.default_cluster_id if has_no_metadata else newest.cluster_id,
        source="logs" if has_no_metadata else "database" if newest is current else "manifest",
        brokers=sorted(set(options.brokers or known_brokers)),
        topics=[topic.name for topic in newest.topics],
        topic_ids=[str(from_uuid(topic.topic_id)) for topic in newest.topics],
        dropped_topics=[topic.name for topic in dropped],
        group_offsets=len(newest.group_offsets),
        retention_ms={
            str(from_uuid(topic.topic_id)): int(topic.configs["retention.ms"])
            for topic in newest.topics
            if "retention.ms" in topic.configs
        },
        known_logs=known_logs(newest, stored, gaps, decisions, epochs),
        excluded_topic_ids=[str(from_uuid(topic_id)) for topic_id in excluded],
        trashed_topics={str(from_uuid(topic.topic_id)): topic.name for topic in newest.trash},
        trashed_logs=known_logs(newest, stored, gaps, decisions, epochs, in_trash=True),
    )
    if options.dry_run or (has_no_metadata and not (result.brokers or options.restores_journal)):
        return result
    await _check_may_restore(connection, result, options)
    # Step 2: write the manifest to the tables. If it was read from this database, most tables are
    # already right. `deleted_topics` is still written, because it saves the hidden topics'
    # partitions before all partitions are replaced. So are the tables that `undo_rewinds` changed.
    changed_tables = POSITION_TABLES if epochs else ["deleted_topics"]
    await _copy_tables(connection, newest, changed_tables if newest is current else COPIED_TABLES)
    if newest is current and stored is not None and await has_unmarked_offsets(connection):
        # The database has offsets of a transaction whose commit markers may be lost, so the stored
        # manifest's offsets are used instead.
        await _copy_tables(connection, stored, ["group_offsets"])
    await hold_trash(connection, newest)
    await resume_deletions(connection, newest)
    await _restore_topics(connection, newest, sealed)
    # An unproven topic may belong to another cluster, and is never erased. A topic with its id may
    # have been created here by mistake, but the segments are still the other cluster's.
    unproven = list(map(to_uuid, options.unproven_topic_ids))
    erased = await resume_erasures(connection, newest.erased_topics, spared=set(unproven))
    await _restore_bounds(connection, newest)
    await _restore_cluster_row(connection, current, newest)
    await connection.execute(delete(tables.offset_gap))
    for topic_id, topic_gaps in gaps.items():
        await record_gaps(connection, topic_id, topic_gaps)
    # The lost changes may have included commits and joins, so every offset's retention starts anew.
    retention_start = tables.group_offset.c.retained_from_ms
    await connection.execute(
        update(tables.group_offset)
        .where(retention_start.is_not(None))
        .values({retention_start: None})
    )
    await _suspend_access(connection, current, newest)
    # Step 3: raise the counters above every value that the lost database may have used. Producer
    # ids are set to the version plus `_PRODUCER_ID_LEAD`, so they also give a minimum for the
    # version. Running brokers detect a restore by a jump of at least `RESTORE_VERSION_GAP`.
    known_version = max(
        options.owner_version,
        *(source.version for source in (current, newest)),
        *(source.next_producer_id - _PRODUCER_ID_LEAD for source in (current, newest)),
    )
    await connection.execute(
        _RAISE_COUNTERS,
        {
            "cluster_id": result.cluster_id or newest.cluster_id,
            "version": known_version + 2 * RESTORE_VERSION_GAP,
        },
    )
    # Step 4: clear the state of the processes that ran before. The row of `awaited_manifest` makes
    # requests wait for a stored manifest. A storage service that can write manifests adds that row
    # again. In a rehearsal of a recovery it cannot write them, so nothing must wait.
    for table in (
        tables.broker,
        tables.cluster_change,
        tables.recovery_report,
        tables.awaited_manifest,
    ):
        await connection.execute(delete(table))
    journaled = {log.topic_id for log in (*result.known_logs, *result.trashed_logs)}
    await replace_transactions(connection, decisions, journaled)
    await connection.execute(delete(tables.pending_group_offset))
    for table in (tables.wal_pin, tables.wal_file):  # rebuilt by the next scan of the store
        await connection.execute(delete(table))
    # Step 5: begin to wait for the brokers and the journal. `AWAITED_JOURNAL` stands for the
    # journal in the list of brokers.
    awaited_journal = [AWAITED_JOURNAL] if options.restores_journal else []
    await save_state(
        connection,
        RecoveryState(
            manifest_sequence=max(state.manifest_sequence, options.stored_sequence) + 1,
            awaited_brokers=[*awaited_journal, *result.brokers],
            cluster_id_unknown=has_no_metadata and not options.restores_journal,
            # The ids in this list are never forgotten, so erased topics are left out. Their own rows
            # exclude them until nothing of them is left.
            excluded_topic_ids=[topic_id for topic_id in excluded if topic_id not in erased],
            unproven_topic_ids=unproven,
            storage_claims=not options.caller_claims,
        ),
    )
    version = await change_log.current_version(connection)
    if options.restores_journal:
        await hold_journal(connection, version, is_own=result.cluster_id == current.cluster_id)
    return replace(result, version=version)


async def replace_topics(connection: AsyncConnection, topics: Sequence[TopicInfo]) -> None:
    """Replaces all topics and partitions. Remote segments are not affected."""
    await connection.execute(delete(tables.topic_partition))
    await connection.execute(delete(tables.topic))
    if not topics:
        return
    rows = [
        {
            "topic_id": to_uuid(topic.topic_id),
            "name": topic.name,
            "collision_name": collision_name(topic.name),
            "configs": dict(topic.configs),
        }
        for topic in topics
    ]
    await connection.execute(insert(tables.topic), rows)
    await insert_partitions(
        connection,
        [
            (to_uuid(topic.topic_id), partition)
            for topic in topics
            for partition in topic.partitions
        ],
    )


def _newer_manifest(
    stored: ClusterManifest | None,
    current: ClusterManifest,
    state: RecoveryState,
    options: RestoreOptions,
) -> ClusterManifest:
    """Returns `stored` if it is of another cluster or newer than the database's last export, else `current`."""
    if stored is not None and (
        stored.cluster_id != current.cluster_id or options.sequence > state.manifest_sequence
    ):
        return stored
    return current


def _gaps(stored: ClusterManifest | None, current: ClusterManifest) -> dict[uuid.UUID, list[Gap]]:
    """Returns the gaps to restore, by topic id: all those of `stored`, and the accepted ones of `current`.

    The unaccepted gaps that an earlier attempt has found are left out, because their objects may be
    back.
    """
    gaps = defaultdict(list)
    stored_gaps = stored.gaps if stored else ()
    for recorded in (*stored_gaps, *(gap for gap in current.gaps if gap.accepted)):
        gaps[recorded.topic_id].append(recorded.gap)
    return gaps


async def _check_may_restore(
    connection: AsyncConnection, result: RestoreResult, options: RestoreOptions
) -> None:
    """Raises `PreconditionError` if brokers are running, or the caller cannot rebuild a needed journal."""
    has_journal = result.known_logs or result.trashed_logs
    if has_journal and not (options.restores_journal and options.restores_shards):
        raise PreconditionError(
            (
                "the cluster or its trash has coordinated topics, whose journal must be rebuilt "
                "too; use the aquifer command of this release"
            ),
            reason=ErrorReason.NOT_READY,
        )
    if running := await running_brokers(connection):
        raise PreconditionError(
            f"brokers {running} are running; stop them, wait for their leases to expire, and retry",
            reason=ErrorReason.NOT_READY,
        )


async def _copy_tables(
    connection: AsyncConnection, manifest: ClusterManifest, names: Iterable[str]
) -> None:
    """Replaces the contents of the tables behind the manifest's fields `names` with the manifest's rows."""
    for name, rows in manifest.model_dump(include=set(names)).items():
        await connection.execute(delete(COPIED_TABLES[name]))
        if rows:
            await connection.execute(insert(COPIED_TABLES[name]), rows)


async def _restore_cluster_row(
    connection: AsyncConnection, current: ClusterManifest, newest: ClusterManifest
) -> None:
    """Restores the cluster's default configs, and the time up to which deleted topics are forgotten."""
    defaults = [
        asdict(ClusterDefault(key=key, value=value))
        for key, value in sorted(newest.defaults.items())
    ]
    # Stored by 0.4.0: a manifest without `forgotten_ms`. The database's value therefore counts too,
    # if the database is of the same cluster.
    database_forgotten_ms = current.forgotten_ms if current.cluster_id == newest.cluster_id else 0
    await connection.execute(
        update(tables.cluster).values(
            defaults=defaults, forgotten_ms=max(database_forgotten_ms, newest.forgotten_ms)
        )
    )


async def _suspend_access(
    connection: AsyncConnection, current: ClusterManifest, newest: ClusterManifest
) -> None:
    """Deletes the SCRAM credentials that `newest` shows to be revoked, and suspends access.

    A database backup may have the credentials of users who were since deleted or given another
    password. Such a credential is missing from `newest`, or has another salt there.

    Even `newest` may miss the last revocations, if it comes from a replica of the bucket. The
    remaining access therefore stays suspended until the operator confirms it.
    """
    if newest.credentials is not None:
        valid = {(each.name, each.mechanism, each.salt) for each in newest.credentials}
        revoked = [
            (each.name, each.mechanism)
            for each in current.credentials or ()
            if (each.name, each.mechanism, each.salt) not in valid
        ]
        await apply_rows(connection, tables.scram_credential, revoked, [])
    await advance_access(connection, suspended=True)
    await advance_quotas(connection)


async def _restore_bounds(connection: AsyncConnection, manifest: ClusterManifest) -> None:
    """Replaces the partitions' known log bounds and their kept starts with those of the manifest."""
    names = {topic.topic_id: topic.name for topic in manifest.topics}
    names |= {trashed.topic_id: trashed.name for trashed in manifest.trash}
    starts = [dict(start, topic=names.get(start.topic_id)) for start in manifest.kept_starts]
    for table, rows in (
        (tables.partition_bounds, [dict(bound) for bound in manifest.bounds]),
        (tables.kept_start, starts),
    ):
        await connection.execute(delete(table))
        if rows:
            await connection.execute(insert(table), rows)


def _restored_configs(configs: dict[str, str]) -> dict[str, str]:
    """Pauses expiration. Also retires a metadata topic, which may be lost too: segments are rebuilt into PostgreSQL."""
    retired = {STATE_CONFIG: TopicState.RETIRED.value} if STATE_CONFIG in configs else {}
    return configs | retired | {EXPIRATION_PAUSED: "true"}


async def _restore_topics(
    connection: AsyncConnection,
    manifest: ClusterManifest,
    sealed: Mapping[TopicIdPartition, SealedLog],
) -> None:
    """Replaces all topics with the manifest's, without leaders and with their expiration paused.

    Also restores the log starts of the tiered partitions, and of the `sealed` logs of conversions.
    """
    topics = [
        TopicInfo(
            topic_id=from_uuid(topic.topic_id),
            name=topic.name,
            configs=_restored_configs(topic.configs),
            partitions=tuple(
                PartitionInfo(isr=(), leader=NO_LEADER, **partition.model_dump(exclude=_OFFSETS))
                for partition in topic.partitions
            ),
        )
        for topic in manifest.topics
    ]
    await replace_topics(connection, topics)
    # `unrecorded_start` is the log start for a partition that has none recorded. It is normally 0.
    # Without it, a leader would take its first remote segment for the start, and the loss of an
    # earlier segment would go unnoticed. If the cluster has a metadata topic (marked by
    # `STATE_CONFIG`), the database has never known the starts, so they stay unknown.
    unrecorded_start = None if any(STATE_CONFIG in topic.configs for topic in topics) else 0
    tiered = [
        {
            "topic_id": topic.topic_id,
            "topic": topic.name,
            "partition": partition.partition,
            "log_start_offset": partition.log_start_offset,
            "unrecorded_start": unrecorded_start,
        }
        for topic in manifest.topics
        if topic.configs.get("remote.storage.enable", "").lower() == "true"
        for partition in topic.partitions
    ]
    tiered += [
        {
            "topic_id": to_uuid(where.topic_id),
            "topic": where.topic,
            "partition": where.partition,
            "log_start_offset": log.start_offset,
            "unrecorded_start": unrecorded_start,
        }
        for where, log in sealed.items()
    ]
    if tiered:
        await connection.execute(_RESTORE_REMOTE_PARTITION, tiered)
