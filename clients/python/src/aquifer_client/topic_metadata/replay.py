"""Applies commands to the cache. The outcome depends only on earlier records, so every reader reaches the same one."""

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
    """Apply a command for a user partition, or raise an `AquiferError` and change nothing."""
    value = decode(record.value) if record.value else None
    named = value.segment_id if isinstance(value, Segment | Update) else command
    tip = convert.tip_from_pb(named.topic_id_partition)
    if metadata_partition(tip.topic, tip.partition, sources) != source:
        raise InvalidRequestError(
            f"{tip} does not belong in partition {source} of the metadata topic"
        )
    writer = _Writer(database, source, tip, command, record.timestamp_ms)
    if isinstance(value, Segment):
        writer.add(convert.segment_metadata_from_pb(value))
    elif isinstance(value, Update):
        value.reason = command.reason
        writer.update(convert.segment_update_from_pb(value))
    elif command.kind == pb.COMMAND_KIND_DELETION:
        writer.set_deletion()
    else:
        writer.raise_offsets()
    writer.save()


class _Writer(PartitionView):
    """Runs one command. Every check precedes the first change."""

    def __init__(
        self,
        database: sqlite3.Connection,
        source: int,
        tip: TopicIdPartition,
        command: pb.MetadataCommand,
        timestamp_ms: int,
    ) -> None:
        super().__init__(database, source, tip)
        self._command = command
        self._timestamp_ms = timestamp_ms
        self._writer_epoch = command.leader_epoch if command.HasField("leader_epoch") else None
        lifecycle.check_leader_epoch(tip, self._writer_epoch, self.leader_epoch)
        if self._id is None:
            insert = "INSERT INTO user_partition (name, version, delete_version) VALUES (?, 0, 0)"
            self._id = self._sql(insert, (str(tip),)).lastrowid

    def add(self, segment: RemoteLogSegmentMetadata) -> None:
        if self._command.kind != pb.COMMAND_KIND_RESTORE:
            lifecycle.check_new_segment(segment)
        lifecycle.check_partition_accepts_segments(self._tip, self.delete_state)
        if known := self._latest(self._subject(segment.segment_id)):
            lifecycle.check_same_segment(known, segment)
        else:
            self._store(None, segment, self._command.reason)

    def update(self, update: RemoteLogSegmentMetadataUpdate) -> None:
        lifecycle.check_update_target(update)
        known = self._latest(self._subject(update.segment_id))
        if known is None or known.segment_id != update.segment_id:
            lifecycle.check_update_of_unknown(update, None)
            return
        lifecycle.check_update(update, known.state)
        if self.delete_state is None:
            lifecycle.refuse_late_deletion(update, known.state)
        if known.state is not _DELETED and (after := known.with_update(update)) != known:
            self._store(known.state, after, update.reason)

    def raise_offsets(self) -> None:
        if self.is_deleted:
            return
        for epoch, offset in self._command.highest_offsets.items():
            self._raise_highest(epoch, offset)
        offset, current = self._command.earliest_log_offset, self.earliest_log_offset
        replaces = self._command.replaces if self._command.HasField("replaces") else None
        if self._command.HasField("earliest_log_offset") and moves_log_start(
            current, offset, replaces
        ):
            self.earliest_log_offset = offset
            change = PartitionChange(version=self.version + 1, earliest_log_offset=offset)
            writer = self._writer_epoch
            self._log(b"start", change, b"" if writer is None else writer.to_bytes(4, signed=True))

    def set_deletion(self) -> None:
        command, state = self._command, None
        if command.delete_version <= self._delete_version:
            return
        if command.HasField("delete_state"):
            state = convert.partition_delete_state_from_pb(command.delete_state)
        before, self.delete_state, self._delete_version = (
            self.delete_state,
            state,
            command.delete_version,
        )
        if state is before:
            return
        while self.is_deleted and (page := self.page()):
            for segment in page:
                self._store(segment.state, replace(segment, state=_DELETED), "partition deleted")
        # The record of FINISHED is missing if its writer crashed and tiering was then enabled again.
        was_started = before is RemotePartitionDeleteState.DELETE_PARTITION_STARTED
        if self.is_deleted or (was_started and not self.page()):
            self._sql("DELETE FROM highest WHERE part = ?", (self._id,))
            self.earliest_log_offset = None
        self._log(b"deletion", PartitionChange(version=self.version + 1, delete_state=state))

    def save(self) -> None:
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
        key, is_finished = (self._id, segment.start_offset, subject), segment.state is _FINISHED
        if segment.state is _DELETED:
            self._sql("DELETE FROM segment WHERE (part, start_offset, subject) = (?, ?, ?)", key)
        else:
            newest_ms, age_ms = segment.max_timestamp_ms, segment.age_mark_ms
            row = (*key, event, segment.end_offset, is_finished, newest_ms, age_ms)
            self._sql("REPLACE INTO segment VALUES (?, ?, ?, ?, ?, ?, ?, ?)", row)
        if is_finished != (before is _FINISHED):
            self._index(segment, subject)

    def _index(self, segment: RemoteLogSegmentMetadata, subject: bytes) -> None:
        where = "WHERE (part, epoch, start_offset, subject) = (?, ?, ?, ?)"
        for epoch, (start, end) in segment.epoch_ranges().items():
            key = (self._id, epoch, start, subject)
            if segment.state is _FINISHED:
                row = (*key, end, self.version, not segment.txn_index_empty)
                self._sql("INSERT INTO span VALUES (?, ?, ?, ?, ?, ?, ?, 1)", row)
                self._raise_highest(epoch, end)
            else:
                self._sql(f"DELETE FROM span {where}", key)
            reached = self._span_at(epoch, start - 1)[1]
            for first, other, last, visible in self._sql(
                "SELECT start_offset, subject, end_offset, visible FROM span WHERE part = ? AND epoch = ?"
                " AND start_offset BETWEEN ? AND ? ORDER BY start_offset, end_offset DESC, version DESC",
                (self._id, epoch, start, end),
            ).fetchall():
                if visible != (last > reached):
                    self._sql(
                        f"UPDATE span SET visible = NOT visible {where}",
                        (self._id, epoch, first, other),
                    )
                reached = max(reached, last)

    def _raise_highest(self, epoch: int, offset: int) -> None:
        self._sql(
            (
                "INSERT INTO highest VALUES (?, ?, ?) ON CONFLICT (part, epoch) DO UPDATE SET "
                "end_offset = max(end_offset, excluded.end_offset)"
            ),
            (self._id, epoch, offset),
        )

    def _log(self, subject: bytes, change: PartitionChange, history: bytes = b"") -> int | None:
        self.version = change.version
        encoded = convert.partition_change_to_pb(change).SerializeToString()
        row = (self._id, self.version, subject, with_checksum(encoded), with_checksum(history))
        return self._sql("INSERT INTO event VALUES (NULL, ?, ?, ?, ?, ?)", row).lastrowid
