"""Applies the commands of the metadata topic to the SQLite cache.

The outcome of a command depends only on earlier records, so every reader reaches the same outcome.

A *source* is a partition of the metadata topic. An *event* is one change of a user partition, and
its *subject* is the key of what changed. A *span* is the offsets of one leader epoch in a finished
segment; it is *visible* unless another span covers it.
"""

import sqlite3
from dataclasses import replace
from typing import Final

from aquifer.metadata.v1 import metadata_topic_record_pb2 as pb
from aquifer_core.capabilities.log_start import moves_log_start
from aquifer_core.errors import InvalidRequestError
from aquifer_core.formats.batches.records import Record
from aquifer_core.ids import TopicIdPartition
from aquifer_core.java_hash import metadata_partition
from aquifer_core.ports import PartitionChange, SegmentEvent
from aquifer_core.remote_log import segment_lifecycle as lifecycle
from aquifer_core.segment import RemoteLogSegmentMetadata, RemoteLogSegmentMetadataUpdate
from aquifer_core.state import RemoteLogSegmentState, RemotePartitionDeleteState
from aquifer_rpc import convert

from aquifer_client.topic_metadata.codec import decode
from aquifer_client.topic_metadata.partition_view import PartitionView, with_checksum
from aquifer_client.topic_metadata.records import Segment, Update

_FINISHED: Final = RemoteLogSegmentState.COPY_SEGMENT_FINISHED
_DELETED: Final = RemoteLogSegmentState.DELETE_SEGMENT_FINISHED


def apply_command(
    database: sqlite3.Connection,
    source: int,
    sources: int,
    command: pb.MetadataCommand,
    record: Record,
) -> None:
    """Applies a command for a user partition, or raises an `AquiferError` and changes nothing.

    `record` carries the command. It comes from partition `source` of the metadata topic, which has
    `sources` partitions.
    """
    value = decode(record.value) if record.value else None
    # A command about a segment names its partition in the segment id. Any other command names
    # its partition directly.
    with_partition = value.segment_id if isinstance(value, Segment | Update) else command
    tip = convert.tip_from_pb(with_partition.topic_id_partition)
    if metadata_partition(tip.topic, tip.partition, sources) != source:
        raise InvalidRequestError(
            f"{tip} does not belong in partition {source} of the metadata topic"
        )
    writer = _Writer(database, source, tip, command, record.timestamp_ms)
    if isinstance(value, Segment):
        writer.add(convert.segment_metadata_from_pb(value))
    elif isinstance(value, Update):
        value.reason = command.reason  # Kafka's record format has no field for the reason.
        writer.update(convert.segment_update_from_pb(value))
    elif command.kind == pb.COMMAND_KIND_DELETION:
        writer.set_deletion()
    else:
        writer.raise_offsets()
    writer.save()


class _Writer(PartitionView):
    """Applies one command to a user partition's rows. Every check precedes the first change."""

    def __init__(
        self,
        database: sqlite3.Connection,
        source: int,
        tip: TopicIdPartition,
        command: pb.MetadataCommand,
        timestamp_ms: int,
    ) -> None:
        """Rejects a command with a stale leader epoch. Creates the partition's row if needed."""
        super().__init__(database, source, tip)
        self._command = command
        self._timestamp_ms = timestamp_ms
        self._writer_epoch = command.leader_epoch if command.HasField("leader_epoch") else None
        lifecycle.check_leader_epoch(tip, self._writer_epoch, self.leader_epoch)
        if self._id is None:
            insert = "INSERT INTO user_partition (name, version, delete_version) VALUES (?, 0, 0)"
            self._id = self._sql(insert, (str(tip),)).lastrowid

    def add(self, segment: RemoteLogSegmentMetadata) -> None:
        """Stores a new segment. A segment that is known already is only checked to be the same."""
        # A segment that is restored from an export may be in any state, unlike a new one.
        if self._command.kind != pb.COMMAND_KIND_RESTORE:
            lifecycle.check_new_segment(segment)
        lifecycle.check_partition_accepts_segments(self._tip, self.delete_state)
        if known := self._latest(self._subject(segment.segment_id)):
            lifecycle.check_same_segment(known, segment)
        else:
            self._store(None, segment, self._command.reason)

    def update(self, update: RemoteLogSegmentMetadataUpdate) -> None:
        """Checks a segment's update, and stores the result unless the segment is deleted or unchanged."""
        lifecycle.check_update_target(update)
        known = self._latest(self._subject(update.segment_id))
        if known is None or known.segment_id != update.segment_id:
            lifecycle.check_update_of_unknown(update, last_state=None)  # Raises "not found".
            return
        lifecycle.check_update(update, known.state)
        if self.delete_state is None:
            # The partition is not being deleted. So an update that deletes the segment as part of a
            # partition deletion is left over from an earlier deletion, and is refused.
            lifecycle.refuse_late_deletion(update, known.state)
        if known.state is _DELETED:
            return
        updated = known.with_update(update)
        if updated != known:
            self._store(known.state, updated, update.reason)

    def raise_offsets(self) -> None:
        """Applies the command's highest copied offsets and its log start offset.

        A deleted partition ignores the command. The log start can normally only rise. The command
        may lower it if the present log start equals the command's field `replaces`.
        """
        if self.is_deleted:
            return
        for epoch, offset in self._command.highest_offsets.items():
            self._raise_highest(epoch, offset)
        if not self._command.HasField("earliest_log_offset"):
            return
        new_start = self._command.earliest_log_offset
        replaces = self._command.replaces if self._command.HasField("replaces") else None
        if moves_log_start(self.earliest_log_offset, new_start, replaces):
            self.earliest_log_offset = new_start
            change = PartitionChange(version=self.version + 1, earliest_log_offset=new_start)
            # The event's `history` column stores the writer's epoch, for `recorded_log_start`.
            writer_epoch = self._writer_epoch
            encoded_epoch = b"" if writer_epoch is None else writer_epoch.to_bytes(4, signed=True)
            self._log(b"start", change, history=encoded_epoch)

    def set_deletion(self) -> None:
        """Sets the partition's deletion state from the command, unless the command's version is not newer.

        A command without a state cancels the deletion. When a deletion finishes, all segments are
        marked as deleted, and the highest offsets and the log start are forgotten.
        """
        command, state = self._command, None
        if command.delete_version <= self._delete_version:
            return
        if command.HasField("delete_state"):
            state = convert.partition_delete_state_from_pb(command.delete_state)
        before = self.delete_state
        self.delete_state = state
        self._delete_version = command.delete_version
        if state is before:
            return
        # Storing a segment as deleted removes its row, so the first page is always a new one.
        while self.is_deleted and (page := self.page()):
            for segment in page:
                self._store(segment.state, replace(segment, state=_DELETED), "partition deleted")
        # A deletion may end without a FINISHED command: the writer crashes after deleting the last
        # segment, and tiering is then enabled again. So a deletion that was STARTED and has left no
        # segment also counts as finished.
        was_started = before is RemotePartitionDeleteState.DELETE_PARTITION_STARTED
        if self.is_deleted or (was_started and not self.page()):
            self._sql("DELETE FROM highest WHERE part = ?", (self._id,))
            self.earliest_log_offset = None
        self._log(b"deletion", PartitionChange(version=self.version + 1, delete_state=state))

    def save(self) -> None:
        """Writes the partition's own row. Its leader epoch is kept if the command has none."""
        self._sql(
            "UPDATE user_partition SET version = ?, leader_epoch = ifnull(?, leader_epoch), "
            "earliest = ?, delete_state = ?, delete_version = ? WHERE id = ?",
            (
                self.version,
                self._writer_epoch,
                self.earliest_log_offset,
                self.delete_state,
                self._delete_version,
                self._id,
            ),
        )

    def _store(
        self, before: RemoteLogSegmentState | None, segment: RemoteLogSegmentMetadata, reason: str
    ) -> None:
        """Records a segment's change from the state `before`, which is None for a new segment.

        It adds the event and updates the segment's row. Only finished segments have spans, so the
        spans are updated if the segment enters or leaves the state COPY_SEGMENT_FINISHED.
        """
        subject = self._subject(segment.segment_id)
        history = SegmentEvent(
            sequence=self.version + 1,
            segment_id=segment.segment_id,
            from_state=before,
            to_state=segment.state,
            broker_id=segment.broker_id,
            leader_epoch=self._writer_epoch,
            reason=reason,
            trace_id=self._command.trace_id,
            timestamp_ms=self._timestamp_ms,
        )
        change = PartitionChange(version=history.sequence, segment=segment)
        event = self._log(subject, change, convert.segment_event_to_pb(history).SerializeToString())
        key = (self._id, segment.start_offset, subject)
        was_finished = before is _FINISHED
        is_finished = segment.state is _FINISHED
        if segment.state is _DELETED:
            self._sql("DELETE FROM segment WHERE (part, start_offset, subject) = (?, ?, ?)", key)
        else:
            newest_ms, age_ms = segment.max_timestamp_ms, segment.age_mark_ms
            row = (*key, event, segment.end_offset, is_finished, newest_ms, age_ms)
            self._sql("REPLACE INTO segment VALUES (?, ?, ?, ?, ?, ?, ?, ?)", row)
        if is_finished != was_finished:
            self._index(segment, subject)

    def _index(self, segment: RemoteLogSegmentMetadata, subject: bytes) -> None:
        """Adds a segment's spans if the segment is finished, and otherwise removes them.

        Either change may cover or uncover other spans, so it recomputes `visible` for all spans
        that start within the segment's offsets.
        """
        where = "WHERE (part, epoch, start_offset, subject) = (?, ?, ?, ?)"
        for epoch, (start, end) in segment.epoch_ranges().items():
            key = (self._id, epoch, start, subject)
            if segment.state is _FINISHED:
                row = (*key, end, self.version, not segment.txn_index_empty)
                self._sql("INSERT INTO span VALUES (?, ?, ?, ?, ?, ?, ?, 1)", row)
                self._raise_highest(epoch, end)
            else:
                self._sql(f"DELETE FROM span {where}", key)
            # The query sorts the spans by start, then longest first, then newest first. A span is
            # visible if it ends after `covered_to`, the highest end of the spans that precede it.
            _, covered_to, _ = self._span_at(epoch, start - 1)
            for other_start, other_subject, other_end, visible in self._sql(
                "SELECT start_offset, subject, end_offset, visible FROM span WHERE part = ? AND epoch = ?"
                " AND start_offset BETWEEN ? AND ? ORDER BY start_offset, end_offset DESC, version DESC",
                (self._id, epoch, start, end),
            ).fetchall():
                should_be_visible = other_end > covered_to
                if visible != should_be_visible:
                    self._sql(
                        f"UPDATE span SET visible = NOT visible {where}",
                        (self._id, epoch, other_start, other_subject),
                    )
                covered_to = max(covered_to, other_end)

    def _raise_highest(self, epoch: int, offset: int) -> None:
        self._sql(
            (
                "INSERT INTO highest VALUES (?, ?, ?) ON CONFLICT (part, epoch) DO UPDATE SET "
                "end_offset = max(end_offset, excluded.end_offset)"
            ),
            (self._id, epoch, offset),
        )

    def _log(self, subject: bytes, change: PartitionChange, history: bytes = b"") -> int | None:
        """Inserts an event, advances the partition's version to it, and returns the event's id."""
        self.version = change.version
        encoded = convert.partition_change_to_pb(change).SerializeToString()
        row = (self._id, self.version, subject, with_checksum(encoded), with_checksum(history))
        return self._sql("INSERT INTO event VALUES (NULL, ?, ?, ?, ?, ?)", row).lastrowid
