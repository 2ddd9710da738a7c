"""Shows operators which WAL files the coordinated partitions still need.

Deletion does not depend on this module.

A partition's journal entries are in two places. The *recent* ones are in the journal's rounds, and
a checkpoint moves them into the partition's *chunks*. Rounds are read before chunks, so a
checkpoint in between hides nothing. An entry's first byte is its `Kind`.
"""

import uuid
from collections import defaultdict
from collections.abc import AsyncIterator, Collection
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.topology import NO_LEADER
from aquifer_core.cluster_metadata.wal import PinReason, WalFileId
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.journal.entries import Bounds, Kind, split_entries
from aquifer_core.journal.logs import LogKey, log_key, split_key
from aquifer_core.journal.placeholder import Coordinates, encoded_coordinates
from aquifer_core.journal.rounds import decode_rounds
from sqlalchemy import text

from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid, to_uuid
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.hosted_topics import HOSTED
from aquifer_metadata.adapters.postgres.journal.coordinators import describe_coordinators
from aquifer_metadata.adapters.postgres.wal.catalog import NOW_MS, PinState, pin_reason
from aquifer_metadata.adapters.postgres.wal.guards import KEEPS_WAL_FILES
from aquifer_metadata.domain.wal import Coordinators, EpochPins

_PAGE_BYTES: Final = 1 << 20

_CHECKPOINTS: Final = text("SELECT shard, checkpoint_sequence, head_sequence FROM journal_shard")
_ROUNDS: Final = text(f"""
SELECT sequence, data
FROM (
  SELECT *, sum(length(data)) OVER (ORDER BY sequence) - length(data) AS before
  FROM (
    SELECT *
    FROM journal
    WHERE shard = :shard AND sequence > :after AND sequence <= :head
    ORDER BY sequence LIMIT 1000) page) sized
WHERE before < {_PAGE_BYTES}
ORDER BY sequence
""")
_CHUNKS: Final = text(f"""
SELECT partition, end_offset, entries FROM (
  SELECT *, sum(length(entries)) OVER (ORDER BY partition, end_offset) - length(entries) AS before FROM (
    SELECT * FROM coordinated_chunk WHERE topic_id = :topic_id AND (partition, end_offset) > (:partition, :end_offset)
    ORDER BY partition, end_offset LIMIT 1000) page
) sized WHERE before < {_PAGE_BYTES} ORDER BY partition, end_offset
""")
_SAMPLED_FILES: Final = 16
_NEWEST_CHUNKS: Final = text(f"""
SELECT entries
FROM coordinated_chunk
ORDER BY last_wal_epoch DESC, topic_id, partition, end_offset DESC
LIMIT {_SAMPLED_FILES}
""")
_NEEDED_FROM: Final = text("""
SELECT partition, greatest(log_start_offset, released_offset) AS offset FROM coordinated_log WHERE topic_id = :topic_id
""")
_RANGES: Final = text("""
SELECT topic_id, partition, array_agg(ARRAY[first_wal_epoch, last_wal_epoch]) AS ranges FROM coordinated_chunk
WHERE CAST(:topic_id AS uuid) IS NULL OR topic_id = :topic_id GROUP BY topic_id, partition
""")


class _LogStateRow(NamedTuple):
    """A partition that needs WAL files.

    Attributes:
        has_owner: Whether a coordinator has the lease on the log's shard, or None without a log.
    """

    topic_id: uuid.UUID
    partition: int
    topic: str
    oldest_age_ms: int
    has_log: bool
    has_owner: bool | None
    state: PinState


_STATES: Final = Query(
    _LogStateRow,
    text(f"""
    SELECT topic_id, partition, coalesce(t.name, r.topic, '') AS topic,
      greatest({NOW_MS} - k.epoch, 0) AS oldest_age_ms,
      l.shard IS NOT NULL AS has_log,
      s.lease_expires_at > clock_timestamp() AS has_owner,
      tp.leader, r.delete_state,
      {KEEPS_WAL_FILES} AS paused,
      k.epoch > (SELECT wal_floor FROM cluster) AS recent,
      EXISTS (SELECT FROM deleted_topic d WHERE d.topic_id = k.topic_id) AS is_in_trash
    FROM unnest(CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[]), CAST(:epochs AS bigint[]))
      k (topic_id, partition, epoch)
    LEFT JOIN coordinated_log l USING (topic_id, partition)
    LEFT JOIN topic_partition tp USING (topic_id, partition)
    LEFT JOIN remote_log_partition r USING (topic_id, partition)
    LEFT JOIN {HOSTED} t USING (topic_id)
    LEFT JOIN journal_shard s ON s.shard = l.shard
    ORDER BY 3, topic_id, partition
    """),
)


class SqlJournalInspection:
    """Implements `JournalInspection`."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def coordinators(self) -> Coordinators:
        return await self._database.read(describe_coordinators)

    async def pins(self, topic_id: KafkaUuid | None) -> list[EpochPins]:
        """Returns, for each partition that needs WAL files, the ranges of WAL epochs and the reason.

        It covers one topic, or all if `topic_id` is None. A range is a first and a last WAL epoch.
        """
        ranges: defaultdict[LogKey, set[tuple[int, int]]] = defaultdict(set)
        async for key, entry, wal_epoch in self._recent_entries(topic_id):
            # An entry needs its round's epoch, for the mirror. A batch also needs its WAL file.
            if entry[0] == Kind.BATCH:
                ranges[key].add((_file_of(entry).epoch, wal_epoch))
            elif entry[0] == Kind.MARKER:  # a transaction marker, which has no WAL file
                ranges[key].add((wal_epoch, wal_epoch))
        with_chunks = set()
        for row in await self._database.rows(_RANGES, {"topic_id": topic_id and to_uuid(topic_id)}):
            key = _key(row.topic_id, row.partition)
            with_chunks.add(key)
            ranges[key].update(map(tuple, row.ranges))
        states = await self._database.fetch(
            _STATES,
            {
                "topic_ids": [to_uuid(split_key(key)[0]) for key in ranges],
                "partitions": [split_key(key)[1] for key in ranges],
                # Each partition's oldest WAL epoch.
                "epochs": [min(first for first, _ in epochs) for epochs in ranges.values()],
            },
        )
        pins: list[EpochPins] = []
        for state in states:
            key = _key(state.topic_id, state.partition)
            # Recent entries of a deleted log pin nothing, because no checkpoint will save them.
            if key in with_chunks or state.has_log:
                pins.append(_pins(state, ranges[key]))
        return pins

    async def files(self, topic_id: KafkaUuid) -> AsyncIterator[tuple[int, Collection[WalFileId]]]:
        """Yields pairs of a partition number and WAL files that the partition still needs.

        A file is needed if it has a batch at or above both the log start and the released offset. A
        partition is yielded once for each of its chunks, and once for its recent entries.
        """
        # Partition -> WAL file -> the last offset that the file holds, from the recent entries.
        recent_last_offsets: defaultdict[int, dict[WalFileId, int]] = defaultdict(dict)
        # Partition -> the first offset that still needs its WAL file.
        needed_from: defaultdict[int, int] = defaultdict(int)
        async for key, entry, _ in self._recent_entries(topic_id):
            _topic_id, number = split_key(key)
            if entry[0] == Kind.BATCH:
                recent_last_offsets[number][_file_of(entry)] = _last_offset_of(entry)
            elif entry[0] == Kind.BOUNDS:
                bounds = Bounds.decode(entry)
                needed_from[number] = max(bounds.log_start_offset, bounds.released_offset)
        topic = {"topic_id": to_uuid(topic_id)}
        for row in await self._database.rows(_NEEDED_FROM, topic):
            needed_from[row.partition] = max(needed_from[row.partition], row.offset)

        def needed(partition: int, last_offsets: dict[WalFileId, int]) -> list[WalFileId]:
            return [
                file
                for file, last_offset in last_offsets.items()
                if last_offset >= needed_from[partition]
            ]

        after = {"partition": -1, "end_offset": -1}
        while page := await self._database.rows(_CHUNKS, {**topic, **after}):
            for row in page:
                batches = (entry for entry in split_entries(row.entries) if entry[0] == Kind.BATCH)
                last_offsets = {_file_of(batch): _last_offset_of(batch) for batch in batches}
                yield row.partition, needed(row.partition, last_offsets)
            after = {"partition": page[-1].partition, "end_offset": page[-1].end_offset}
        for partition, last_offsets in recent_last_offsets.items():
            yield partition, needed(partition, last_offsets)

    async def newest_files(self) -> list[WalFileId]:
        """Returns a sample of the newest WAL files that the journal refers to, newest first."""
        files = {
            _file_of(entry)
            async for _, entry, _ in self._recent_entries(None)
            if entry[0] == Kind.BATCH
        }
        for row in await self._database.rows(_NEWEST_CHUNKS):
            batches = (entry for entry in split_entries(row.entries) if entry[0] == Kind.BATCH)
            files.update(map(_file_of, batches))
        return sorted(files, reverse=True)[:_SAMPLED_FILES]

    async def _recent_entries(
        self, topic_id: KafkaUuid | None
    ) -> AsyncIterator[tuple[LogKey, bytes, int]]:
        """Yields the entries that no checkpoint covers, of one topic or (with None) of all.

        Each comes as its log's key, its bytes, and the WAL epoch of its round.
        """
        key_prefix = b"" if topic_id is None else topic_id.raw
        for info in await self._database.rows(_CHECKPOINTS):
            shard, after, head = info.shard, info.checkpoint_sequence, info.head_sequence
            while page := await self._database.rows(
                _ROUNDS, {"shard": shard, "after": after, "head": head}
            ):
                for journal_round in decode_rounds(b"".join(row.data for row in page)):
                    for key, entry in journal_round.entries():
                        if key.startswith(key_prefix):
                            yield key, entry, journal_round.wal_epoch
                after = page[-1].sequence


def _pins(row: _LogStateRow, ranges: Collection[tuple[int, int]]) -> EpochPins:
    """Describes a partition's need for these ranges of WAL epochs, with the reason for it.

    GRACE_PERIOD and NOT_RELEASED normally end by themselves, but not while the partition's shard
    has no owner. The reason is then NO_COORDINATOR.
    """
    reason = pin_reason(row.state)
    if row.has_owner is False and reason in (PinReason.GRACE_PERIOD, PinReason.NOT_RELEASED):
        reason = PinReason.NO_COORDINATOR
    return EpochPins(
        topic_id_partition=TopicIdPartition(from_uuid(row.topic_id), row.topic, row.partition),
        leader=NO_LEADER if row.state.leader is None else row.state.leader,
        oldest_age_ms=row.oldest_age_ms,
        reason=reason,
        epochs=sorted(ranges),
    )


def _key(topic_id: uuid.UUID, partition: int) -> LogKey:
    return log_key(from_uuid(topic_id), partition)


def _file_of(entry: bytes) -> WalFileId:
    return Coordinates.decode(encoded_coordinates(entry[1:])).file


def _last_offset_of(entry: bytes) -> int:
    return RecordBatch(entry[1:]).last_offset
