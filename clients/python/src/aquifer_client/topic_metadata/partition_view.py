"""The schema of the metadata topic's SQLite cache, and the queries on one user partition.

A *source* is a partition of the metadata topic. An *event* is one change of a user partition,
numbered by the partition's *version*. Its *subject* is the key of what changed: a segment, the log
start or the deletion state. The column `part` is the row id of the user partition.

A *span* is the offsets of one leader epoch in a finished segment. It is *visible* unless another
span covers it, so the visible spans of an epoch rise in both their start and end offsets.
"""

import sqlite3
import zlib
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Final

from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as pb
from aquifer_core.capabilities.log_start import RecordedLogStart
from aquifer_core.capabilities.partition_summary import PartitionSummary
from aquifer_core.capabilities.segment_run import MAX_RUN_SEGMENTS, SegmentRun, trimmed_run
from aquifer_core.ids import RemoteLogSegmentId, TopicIdPartition
from aquifer_core.ports import PartitionChange, SegmentEvent
from aquifer_core.remote_log.lineage import has_records_of, lineage_entries
from aquifer_core.remote_log.segment_lifecycle import partition_gone
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState, RemotePartitionDeleteState
from aquifer_rpc import convert

PAGE_SIZE: Final = 500
SCHEMA_VERSION: Final = 1
SCHEMA: Final = f"""
BEGIN;
CREATE TABLE position (
  source INTEGER PRIMARY KEY, topic_id TEXT, next_offset INT, last_key BLOB, has_header INT,
  sealed INT);
CREATE TABLE user_partition (
  id INTEGER PRIMARY KEY, name TEXT UNIQUE, version INT, leader_epoch INT, earliest INT,
  delete_state INT, delete_version INT);
CREATE TABLE event (
  id INTEGER PRIMARY KEY, part INT, version INT, subject BLOB, change BLOB, history BLOB);
CREATE INDEX event_by_subject ON event (subject);
CREATE INDEX event_by_version ON event (part, version);
CREATE TABLE segment (
  part INT, start_offset INT, subject BLOB, event INT, end_offset INT, finished INT,
  max_timestamp_ms INT, age_ms INT, PRIMARY KEY (part, start_offset, subject)) WITHOUT ROWID;
CREATE TABLE span (
  part INT, epoch INT, start_offset INT, subject BLOB, end_offset INT, version INT, has_txn INT,
  visible INT, PRIMARY KEY (part, epoch, start_offset, subject)) WITHOUT ROWID;
CREATE INDEX span_with_txn ON span (part, epoch, start_offset) WHERE has_txn;
CREATE TABLE highest (part INT, epoch INT, end_offset INT, PRIMARY KEY (part, epoch)) WITHOUT ROWID;
PRAGMA user_version = {SCHEMA_VERSION};
COMMIT;
"""
_SEGMENTS: Final = (
    "SELECT change FROM segment s CROSS JOIN event e ON e.id = s.event WHERE s.part = ?"
)


def with_checksum(data: bytes) -> bytes:
    """Prefix a CRC, since SQLite checks only its own structures."""
    return zlib.crc32(data).to_bytes(4) + data


def decode_segment(change: bytes) -> RemoteLogSegmentMetadata:
    """Parse an element of `PartitionView.encoded_segments`."""
    return convert.segment_metadata_from_pb(pb.WatchPartitionResponse.FromString(change).segment)


class PartitionView:
    """Queries the cache for one user partition. It is valid only within one call in the cache's thread."""

    def __init__(self, database: sqlite3.Connection, source: int, tip: TopicIdPartition) -> None:
        """Loads the row of the user partition `tip`, whose commands are in the given source."""
        self._sql = database.execute
        self._source = source
        self._tip = tip
        query = (
            "SELECT id, version, leader_epoch, earliest, delete_state, delete_version FROM "
            "user_partition WHERE name = ?"
        )
        # A partition without a row has version 0, deletion version 0, and None for the rest.
        row = self._sql(query, (str(tip),)).fetchone() or (None, 0, None, None, None, 0)
        row_id, version, leader_epoch, earliest, state, delete_version = row
        self._id: int | None = row_id
        self.version: int = version
        self.leader_epoch: int | None = leader_epoch
        self.earliest_log_offset: int | None = earliest
        self.delete_state = None if state is None else RemotePartitionDeleteState(state)
        self._delete_version: int = delete_version

    @property
    def is_deleted(self) -> bool:
        """Whether its deletion has finished."""
        return self.delete_state is RemotePartitionDeleteState.DELETE_PARTITION_FINISHED

    def segment_at(self, epoch: int, offset: int) -> RemoteLogSegmentMetadata | None:
        """The finished segment that holds an offset."""
        if self.is_deleted:
            raise partition_gone(self._tip)
        _, end, subject = self._span_at(epoch, offset)
        return self._segment(subject) if subject and offset <= end else None

    def run(self, epoch: int, offset: int, max_bytes: int) -> SegmentRun:
        """Returns the consecutive finished segments of an epoch from `offset` on, up to about `max_bytes`."""
        if self.is_deleted:
            raise partition_gone(self._tip)
        spans = islice(self._chain(epoch, offset), MAX_RUN_SEGMENTS)
        chain = [(start, end, self._segment(subject)) for start, end, subject, _ in spans]
        return SegmentRun(
            segments=tuple(trimmed_run(chain, offset, max_bytes)),
            may_have_transactions=bool(chain) and self._has_transactions(epoch, offset),
        )

    def next_with_txn_index(self, epoch: int, offset: int) -> RemoteLogSegmentMetadata | None:
        """Returns the first of the consecutive segments from `offset` on that may have a transaction index."""
        chain = self._chain(epoch, offset) if self._has_transactions(epoch, offset) else ()
        return next((self._segment(subject) for _, _, subject, has_txn in chain if has_txn), None)

    def by_timestamp(
        self, lineage: Mapping[int, int], timestamp_ms: int, min_end_offset: int
    ) -> RemoteLogSegmentMetadata | None:
        """Returns the first finished segment whose newest record is at or after `timestamp_ms`.

        A segment is skipped if it ends before `min_end_offset`, or if none of its records belong to
        the leader's lineage. `lineage` maps each of the leader's epochs to its start offset.
        """
        entries = lineage_entries(lineage)
        for (change,) in self._sql(
            (
                f"{_SEGMENTS} AND finished AND max_timestamp_ms >= ? AND end_offset >= ? ORDER BY "
                "start_offset, end_offset DESC, s.subject"
            ),
            (self._id, timestamp_ms, min_end_offset),
        ):
            segment = decode_segment(_verified(change))
            if has_records_of(segment, entries, min_end_offset):
                return segment
        return None

    def page(
        self, start_offset: int = 0, after: RemoteLogSegmentId | None = None
    ) -> list[RemoteLogSegmentMetadata]:
        """Returns up to `PAGE_SIZE` segments from `start_offset` on, ordered by start offset and id.

        To get the next page, pass the start offset and id of the previous page's last segment.
        """
        rows = self._sql(
            f"{_SEGMENTS} AND (start_offset, s.subject) > (?, ?) ORDER BY start_offset, s.subject LIMIT {PAGE_SIZE}",
            (self._id, start_offset, self._subject(after) if after else b""),
        )
        return [decode_segment(_verified(change)) for (change,) in rows]

    def encoded_segments(self) -> list[bytes]:
        """All segments, to be decoded outside the cache's thread."""
        return [_verified(change) for (change,) in self._sql(_SEGMENTS, (self._id,))]

    def highest_offsets(self) -> dict[int, int]:
        """Highest copied offset by leader epoch."""
        return dict(self._sql("SELECT epoch, end_offset FROM highest WHERE part = ?", (self._id,)))

    def recorded_log_start(self) -> RecordedLogStart | None:
        """Returns the log start offset with the leader epoch of its writer, or None if none is recorded.

        Each move of the log start is an event with the subject "start". The `history` column of
        such an event holds the writer's epoch as an integer, or no bytes if the epoch is unknown.
        """
        if self.earliest_log_offset is None:
            return None
        row = self._sql(
            (
                "SELECT history FROM event INDEXED BY event_by_version WHERE part = ? AND subject "
                "= ? ORDER BY version DESC LIMIT 1"
            ),
            (self._id, b"start"),
        ).fetchone()
        encoded_epoch = _verified(row[0]) if row else b""
        epoch = int.from_bytes(encoded_epoch, signed=True) if encoded_epoch else None
        return RecordedLogStart(offset=self.earliest_log_offset, leader_epoch=epoch)

    def summary(self) -> PartitionSummary:
        """Returns the partition's segment counts and bounds."""
        count, unfinished, oldest_ms, end = self._sql(
            (
                "SELECT count(*), ifnull(sum(NOT finished), 0), ifnull(min(age_ms), -1), "
                "ifnull(max(end_offset), -1) FROM segment WHERE part = ?"
            ),
            (self._id,),
        ).fetchone()
        return PartitionSummary(
            version=self.version,
            earliest_log_offset=self.earliest_log_offset,
            segments=count,
            unfinished_segments=unfinished,
            oldest_timestamp_ms=oldest_ms,
            highest_end_offset=end,
            highest_offsets=self.highest_offsets(),
        )

    def history(self, segment_id: RemoteLogSegmentId) -> list[SegmentEvent]:
        """A segment's state changes."""
        rows = self._sql(
            "SELECT history FROM event INDEXED BY event_by_subject WHERE subject = ? AND part = ? ORDER BY id",
            (self._subject(segment_id), self._id),
        )
        events = (pb.SegmentEvent.FromString(_verified(blob)) for (blob,) in rows)
        return [convert.segment_event_from_pb(event, segment_id) for event in events]

    def changes(self, after_version: int) -> tuple[list[PartitionChange], int]:
        """Returns a page of the changes after a version, and the version to continue from.

        For `after_version` 0, it returns a snapshot of the present state instead. The snapshot has
        the latest change of each segment, of the log start and of the deletion state, without
        those that have been removed.
        """
        query = "SELECT change FROM event WHERE part = ? AND version > ?"
        if after_version:
            rows = self._sql(
                f"{query} ORDER BY version LIMIT {PAGE_SIZE}", (self._id, after_version)
            )
            changes = [_change(blob) for (blob,) in rows]
            last_version = changes[-1].version if changes else after_version
            return changes, last_version
        # SQLite takes `change` from the row that has the highest version in its group.
        rows = self._sql(
            "SELECT change, max(version) FROM event WHERE part = ? GROUP BY subject ORDER BY 2",
            (self._id,),
        )
        latest_changes = (_change(blob) for blob, _ in rows)
        return list(filter(self._is_present, latest_changes)), self.version

    def _is_present(self, change: PartitionChange) -> bool:
        """Returns whether a subject's latest change describes something that still exists."""
        if change.segment is not None:
            return change.segment.state is not RemoteLogSegmentState.DELETE_SEGMENT_FINISHED
        if change.earliest_log_offset is not None:
            return self.earliest_log_offset is not None
        return change.delete_state is not None

    def _subject(self, segment_id: RemoteLogSegmentId) -> bytes:
        """Returns a segment's key in the cache.

        It includes the source, so that no result depends on which other sources were read.
        """
        return self._source.to_bytes(2) + segment_id.id.raw

    def _latest(self, subject: bytes) -> RemoteLogSegmentMetadata | None:
        row = self._sql(
            "SELECT change FROM event WHERE subject = ? ORDER BY id DESC LIMIT 1", (subject,)
        ).fetchone()
        return decode_segment(_verified(row[0])) if row else None

    def _segment(self, subject: bytes) -> RemoteLogSegmentMetadata:
        if (segment := self._latest(subject)) is None:
            raise sqlite3.DatabaseError("a span refers to a missing segment")
        return segment

    def _span_at(self, epoch: int, offset: int) -> tuple[int, int, bytes]:
        """Returns the start, end and subject of the last visible span that starts at or below `offset`.

        Returns `(0, -1, b"")` if there is none.
        """
        return self._sql(
            "SELECT start_offset, end_offset, subject FROM span WHERE part = ? AND epoch = ? AND start_offset <= ?"
            " AND visible ORDER BY start_offset DESC LIMIT 1",
            (self._id, epoch, offset),
        ).fetchone() or (0, -1, b"")

    def _chain(self, epoch: int, offset: int) -> Iterator[tuple[int, int, bytes, bool]]:
        """Yields an epoch's visible spans in order, beginning with the span that holds `offset`.

        It stops at the first offset that no span holds. Each span is yielded as its start, its end,
        its segment's subject, and whether the segment may have a transaction index.
        """
        first_start, _, _ = self._span_at(epoch, offset)
        next_offset = offset
        for start, end, subject, has_txn in self._sql(
            "SELECT start_offset, end_offset, subject, has_txn FROM span WHERE part = ? AND epoch "
            "= ? AND start_offset >= ? AND visible ORDER BY start_offset",
            (self._id, epoch, first_start),
        ):
            if not start <= next_offset <= end:
                return
            yield start, end, subject, has_txn
            next_offset = end + 1

    def _has_transactions(self, epoch: int, offset: int) -> bool:
        """Returns whether any segment from `offset` on may have a transaction index.

        The search covers the visible spans of `epoch`, beginning with the span at `offset`, and the
        visible spans of all later epochs.
        """
        first_start, _, _ = self._span_at(epoch, offset)
        rows = self._sql(
            (
                "SELECT 1 FROM span INDEXED BY span_with_txn WHERE has_txn AND visible AND part = "
                "? AND (epoch, start_offset) >= (?, ?) LIMIT 1"
            ),
            (self._id, epoch, first_start),
        )
        return rows.fetchone() is not None


def _change(stored: bytes) -> PartitionChange:
    return convert.partition_change_from_pb(pb.WatchPartitionResponse.FromString(_verified(stored)))


def _verified(stored: object) -> bytes:
    """Returns a stored value without its CRC prefix, or raises `sqlite3.DatabaseError` if the CRC is wrong."""
    if not isinstance(stored, bytes) or with_checksum(stored[4:]) != stored:
        raise sqlite3.DatabaseError("a row does not match its checksum")
    return stored[4:]
