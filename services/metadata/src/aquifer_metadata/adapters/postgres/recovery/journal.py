"""Stores a rebuilt journal. The `aquifer` command computes it from the bucket, and sends it in parts.

The rebuild holds every shard's lease until the last part, which brings the new *heads*: the
sequence number and hash of each shard's last round. A rebuild is identified by the cluster version
that its restore has set. A *log* is a coordinated partition's state, and a *chunk* holds the
journal entries of a range of its offsets.
"""

import uuid
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import timedelta
from typing import Any, Final

from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.config.linked import is_being_copied
from aquifer_core.config.topic import is_compacted_remotely, is_coordinated
from aquifer_core.errors import ConcurrentUpdateError, InvalidRequestError
from aquifer_core.journal.generations import generation_of, start_of
from aquifer_core.journal.logs import LogKey, split_key
from aquifer_core.journal.rounds import Head
from aquifer_core.journal.shards import FIRST_SHARD
from sqlalchemy import Table, delete, func, select, text, update
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres import tables
from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid, has_id_of, to_uuid
from aquifer_metadata.adapters.postgres.coordination.group_rewind import (
    ResumedLog,
    rewind_saved_groups,
)
from aquifer_metadata.adapters.postgres.journal.new_logs import start_shards
from aquifer_metadata.adapters.postgres.recovery.audit import record_gaps
from aquifer_metadata.adapters.postgres.recovery.decisions import StoredDecision
from aquifer_metadata.adapters.postgres.recovery.manifest import ClusterManifest
from aquifer_metadata.adapters.postgres.recovery.repeats import Epochs
from aquifer_metadata.domain.recovery.ports import JournalPart, KnownLog

_SHARD: Final = tables.journal_shard.c
_FOR_EVER: Final = timedelta(days=36_500)
_NO_LEADER_EPOCH: Final = -1
# The row keeps the name of a topic that is newer than the manifest.
_NAME_PARTITION: Final = text("""
INSERT INTO remote_log_partition (topic_id, partition, topic, highest_leader_epoch, version)
VALUES (:topic_id, :partition, :topic, -1, 0) ON CONFLICT DO NOTHING
""")
_CONTINUE_PRODUCERS: Final = text("""
UPDATE coordinated_log SET producers = substr(producers, 1, CAST(:position AS int)) || :data
WHERE topic_id = :topic_id AND partition = :partition
""")
_REWIND: Final = text("""
WITH shares AS (
  UPDATE share_state SET start_offset = least(start_offset, :offset), ranges = '[]'
  WHERE topic_id = :topic_id AND partition = :partition)
UPDATE group_offset SET "offset" = :offset, leader_epoch = -1
WHERE topic = (SELECT name FROM topic WHERE topic_id = :topic_id) AND partition = :partition AND "offset" > :offset
""")


def known_logs(
    newest: ClusterManifest,
    stored: ClusterManifest | None,
    gaps: Mapping[uuid.UUID, Sequence[Gap]],
    decisions: Iterable[StoredDecision],
    epochs: Epochs,
    *,
    in_trash: bool = False,
) -> list[KnownLog]:
    """Describes each coordinated partition whose journal must be rebuilt.

    Args:
        newest: The manifest that is being restored, from the bucket or from the database. It
            supplies the topics.
        stored: The manifest from the bucket. The end offsets come only from this manifest, because
            the database's may be the result of an earlier attempt at the rebuild. A log start is
            the highest that either manifest has.
        gaps: The recorded gaps, by topic id.
        decisions: The outcomes of transactions whose markers may be missing.
        epochs: Leader epochs from the stored manifest, which replace those of `newest`.
        in_trash: Whether to describe the topics in the trash instead of the existing ones.
    """
    # Index the stored partitions, the decisions and the gaps by topic id and partition. The key of
    # a gap also says whether the gap is accepted.
    stored_topics = stored.topics if stored else ()
    stored_partitions = {
        (t.topic_id, info.partition): info for t in stored_topics for info in t.partitions
    }
    decisions_by_log, gaps_by_log = defaultdict(list), defaultdict(list)
    for stored_decision in decisions:
        for topic_id, _, number in stored_decision.partitions:
            decisions_by_log[topic_id, number].append(stored_decision.decision)
    for gap_topic_id, topic_gaps in gaps.items():
        for gap in topic_gaps:
            gaps_by_log[gap_topic_id, gap.partition, gap.accepted].append(gap._asdict())
    logs = []
    # An entry with `restored_from` is no deleted topic. It reserves a new topic that a restore from
    # the trash is still filling with segments. That topic gets its logs when it is created.
    trashed = (entry.as_topic() for entry in newest.trash if entry.restored_from is None)
    for topic in trashed if in_trash else newest.topics:
        # A topic that a link is still copying has no logs in the journal yet.
        if not is_coordinated(topic.configs) or is_being_copied(topic.configs):
            continue
        for partition in topic.partitions:
            stored_partition = stored_partitions.get((topic.topic_id, partition.partition))
            start_offsets = (
                partition.log_start_offset,
                stored_partition and stored_partition.log_start_offset,
                stored_partition and stored_partition.journal_start_offset,
            )
            topic_id = str(from_uuid(topic.topic_id))
            logs.append(
                KnownLog(
                    topic_id=topic_id,
                    partition=partition.partition,
                    leader_epoch=epochs.get(
                        (topic.topic_id, partition.partition), partition.leader_epoch
                    ),
                    log_start_offset=max(start or 0 for start in start_offsets),
                    end_offset=stored_partition.end_offset if stored_partition else 0,
                    timestamp_type=topic.configs.get("message.timestamp.type", "").strip(),
                    accepted_gaps=gaps_by_log[topic.topic_id, partition.partition, True],
                    open_gaps=gaps_by_log[topic.topic_id, partition.partition, False],
                    decisions=decisions_by_log[topic_id, partition.partition],
                    is_compacted=is_compacted_remotely(topic.configs),
                    shard=partition.shard,
                )
            )
    return logs


async def hold_journal(connection: AsyncConnection, version: int, *, is_own: bool) -> None:
    """Takes every shard's lease for the rebuild with this `version`, until its last part is stored.

    `is_own` says that the journal in the database is that of the restored cluster. Its rounds and
    chunks then stay, as a further source for the rebuild. Another cluster's journal is deleted.
    """
    if not is_own:
        for table in (tables.journal, tables.coordinated_chunk, tables.coordinated_log):
            await connection.execute(delete(table))
        await connection.execute(delete(tables.journal_shard).where(_SHARD.shard != FIRST_SHARD))
    held = {
        "owner": _lease_owner(version),
        "address": "",
        "lease_expires_at": func.now() + _FOR_EVER,
    }
    await start_shards(connection)
    await connection.execute(update(tables.journal_shard).values(term=_SHARD.term + 1, **held))


async def store_part(connection: AsyncConnection, part: JournalPart) -> bool:
    """Stores one part of the rebuilt journal, and returns whether that completed the journal.

    Only the last part has a `head`. Storing the last part installs the new heads and frees the
    leases. A repeat of the last part changes nothing and returns False.

    Raises:
        ConcurrentUpdateError: The part's rebuild does not hold the leases.
        InvalidRequestError: A chunk does not end in the part's WAL epoch.
    """
    query = select(_SHARD.owner, _SHARD.head_hash).where(_SHARD.shard == FIRST_SHARD)
    shard = (await connection.execute(query)).one_or_none()
    if shard is None or shard.owner != _lease_owner(part.version):
        repeats_last_part = (
            shard is not None and part.head is not None and shard.head_hash == part.head.hash
        )
        if repeats_last_part:
            return False
        raise ConcurrentUpdateError("another rebuild has begun, or this one has not")
    if any(chunk.last_wal_epoch != part.wal_epoch for chunk in part.chunks):
        raise InvalidRequestError("every chunk must end in the WAL epoch of its request")
    # Raise the cluster's WAL epoch to the rebuild's, and its floor to just below the rebuild's.
    cluster = tables.cluster.c
    await connection.execute(
        update(tables.cluster).values(
            wal_epoch=func.greatest(cluster.wal_epoch, part.wal_epoch),
            wal_floor=func.greatest(cluster.wal_floor, part.wal_epoch - 1),
        )
    )
    chunks = [_row(chunk._asdict()) for chunk in part.chunks]
    await _upsert(connection, tables.coordinated_chunk, chunks)
    await _store_logs(connection, part)
    if part.head is None:
        return False
    if part.read_files is not None:  # Records which WAL files the rebuild has read.
        await _upsert(
            connection, tables.read_wal_files, [{"version": part.version, "files": part.read_files}]
        )
    await _release(connection, {**part.other_heads, FIRST_SHARD: part.head}, part.wal_epoch)
    return True


async def keep_only_logs_of(connection: AsyncConnection, topic_ids: Collection[uuid.UUID]) -> None:
    """Drops the logs of the topics that are neither recovered nor in the trash."""
    for table in (tables.coordinated_chunk, tables.coordinated_log):
        await connection.execute(delete(table).where(~has_id_of(table.c.topic_id, topic_ids)))


async def _store_logs(connection: AsyncConnection, part: JournalPart) -> None:
    """Stores the logs of one part with their gaps, and moves groups back to each log's `rewind_offset`.

    The groups go back because the rebuild may have given other offsets to the records after
    `rewind_offset`.

    A log with a large snapshot of its producers takes several entries of `part.logs`. The first
    entry creates the log's row. Each later entry appends its bytes at `producers_position`.
    """
    log_rows, partitions, continuations = [], [], []
    for log, topic, rewind_offset, producers_position, gaps in part.logs:
        await record_gaps(connection, to_uuid(split_key(log.key)[0]), gaps)
        if producers_position:  # The entry continues the snapshot of an earlier entry.
            continuations.append(
                _row({"key": log.key, "position": producers_position, "data": log.producers})
            )
            continue
        fields = log._asdict() | log.bounds._asdict() | {"shard": part.shard}
        del fields["bounds"]
        log_rows.append(_row(fields))
        partitions.append(_row({"key": log.key, "topic": topic, "offset": rewind_offset}))
    await _upsert(connection, tables.coordinated_log, log_rows)
    if partitions:
        # Record each partition's topic name, in case the topic is newer than the manifest.
        await connection.execute(_NAME_PARTITION, partitions)
        await connection.execute(_REWIND, partitions)
        rewound = [
            ResumedLog(row["topic_id"], row["partition"], _NO_LEADER_EPOCH, row["offset"])
            for row in partitions
            if row["offset"] is not None
        ]
        if rewound:  # A topic in the trash has saved group offsets, which must go back too.
            await rewind_saved_groups(connection, rewound)
    if continuations:
        await connection.execute(_CONTINUE_PRODUCERS, continuations)


async def _release(connection: AsyncConnection, heads: Mapping[int, Head], wal_epoch: int) -> None:
    """Gives the shards their new heads, deletes the old journal's rounds and chunks, and frees the leases.

    A shard that is not in `heads` starts empty. Each rebuild's chunks end in a WAL epoch of their
    own, so any chunk that does not end in `wal_epoch` is an old one.
    """
    chunk = tables.coordinated_chunk
    await connection.execute(delete(chunk).where(chunk.c.last_wal_epoch != wal_epoch))
    await connection.execute(delete(tables.journal))
    await start_shards(connection, max(heads))
    empty_head = start_of(generation_of(heads[FIRST_SHARD].sequence))
    for shard in (await connection.scalars(select(_SHARD.shard).order_by(_SHARD.shard))).all():
        head = heads.get(shard, empty_head)
        await connection.execute(
            update(tables.journal_shard)
            .where(_SHARD.shard == shard)
            .values(
                owner="",
                lease_expires_at=func.to_timestamp(0),
                head_sequence=head.sequence,
                head_hash=head.hash,
                checkpoint_sequence=head.sequence,
                floor=wal_epoch - 1,
            )
        )


async def _upsert(
    connection: AsyncConnection, table: Table, rows: Sequence[dict[str, Any]]
) -> None:
    """Inserts rows that all have the same columns, and overwrites the rows that already exist."""
    if rows:
        statement = insert(table)
        values = {name: statement.excluded[name] for name in rows[0]}
        await connection.execute(
            statement.on_conflict_do_update(index_elements=table.primary_key, set_=values), rows
        )


def _row(fields: dict[str, Any]) -> dict[str, Any]:
    topic_id, partition = split_key(LogKey(fields.pop("key")))
    return fields | {"topic_id": to_uuid(topic_id), "partition": partition}


def _lease_owner(version: int) -> str:
    return f"rebuild-{version}"
