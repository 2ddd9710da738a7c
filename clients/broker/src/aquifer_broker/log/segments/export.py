"""Exposes a rolled segment's files as `LogSegmentData` for upload.

A segment of placeholders has a *summary*, an in-memory index of its batches in WAL files. Such a
segment is uploaded with its real batches, and may be uploaded from any batch on, because the WAL
files of its first batches may be gone.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from itertools import pairwise
from typing import Final

from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.formats.log_dir.leader_epoch_checkpoint import format_leader_epochs
from aquifer_core.remote_log.local_log import RolledSegment
from aquifer_core.segment import LogSegmentData

from aquifer_broker.log.dirs.guard import LogGuard
from aquifer_broker.log.diskless.export import describe_from, materialised_data
from aquifer_broker.log.diskless.log import DisklessLog
from aquifer_broker.log.producers.outcomes import with_outcomes
from aquifer_broker.log.producers.snapshots import snapshot_path
from aquifer_broker.log.reader import local_aborted_transactions
from aquifer_broker.log.segments.log_file import LogFile
from aquifer_broker.log.segments.open_files import needs_free_file
from aquifer_broker.log.state import LogState

_PIECE_BYTES: Final = 1 << 20


class FileLogSource:
    """The bytes of a `.log` file in pieces of 1 MiB, read without blocking the event loop."""

    __slots__ = ("_file", "_guard", "size_bytes")

    def __init__(self, file: LogFile, guard: LogGuard) -> None:
        self._file = file
        self._guard = guard
        self.size_bytes = file.size_bytes

    async def chunks(self) -> AsyncIterator[bytes | memoryview]:
        """The file's bytes in order.

        Raises:
            LogStorageError: The disk failed.
        """
        position = 0
        while position < self.size_bytes:
            wanted = min(_PIECE_BYTES, self.size_bytes - position)
            with self._guard:
                piece = await self._file.read(position, wanted)
                if not len(piece):
                    raise OSError(f"{self._file.path} ends at {position} of {self.size_bytes}")
            position += len(piece)
            yield memoryview(piece)


def describe_rolled_segments(
    state: LogState, from_offset: int, limit: int | None
) -> Sequence[RolledSegment]:
    """Describes at most `limit` rolled segments, from the one that may hold `from_offset` on.

    A segment of placeholders is described by its real batches, and only from `from_offset` on.
    """
    if state.segments.diskless:
        # Start no lower than the first offset whose records this broker can still supply.
        from_offset = max(from_offset, state.held_start_offset)
    segments = state.segments.from_offset(from_offset)
    if limit is not None:
        # One more segment is needed, whose base offset ends the last one described.
        segments = segments[: limit + 1]
    rolled = [
        RolledSegment(
            base_offset=segment.base_offset,
            end_offset=following.base_offset - 1,
            size_bytes=segment.size_bytes,
            max_timestamp_ms=segment.largest_timestamp_ms,
            has_aborted_transactions=not segment.transaction_index.is_empty,
        )
        for segment, following in pairwise(segments)
    ]
    # Correct the descriptions of the segments of placeholders.
    for index, segment in enumerate(segments[:-1]):
        if (summary := state.segments.diskless.get(segment)) is not None:
            whole, aborted = rolled[index], segment.transaction_index.entries
            part = describe_from(summary, from_offset, aborted, whole.max_timestamp_ms)
            rolled[index] = replace(part, end_offset=whole.end_offset)
    return rolled


@asynccontextmanager
async def export_segment(
    state: LogState, base_offset: int, guard: LogGuard, diskless: DisklessLog
) -> AsyncIterator[LogSegmentData]:
    """Yields the log and indexes of a rolled segment.

    Its `.log` file stays readable inside the context, even if retention deletes it.

    Raises:
        RemoteResourceNotFoundError: There is no such segment, or it is the active one.
    """
    segment = state.segments.floor(base_offset)
    summary = None if segment is None else state.segments.diskless.get(segment)
    # In a segment of placeholders, `base_offset` may be that of any batch. Otherwise it must be
    # the segment's own.
    if summary is None or summary.offsets[summary.number_of(base_offset)] != base_offset:
        segment = state.segments.get(base_offset)
    following = None if segment is None else state.segments.following(segment)
    if segment is None or following is None:
        raise RemoteResourceNotFoundError(
            f"{state.topic_id_partition} has no rolled segment with base offset {base_offset}"
        )
    end = following.base_offset
    transactions = segment.transaction_index
    with segment.log_file.pinned():
        with guard, needs_free_file(segment.log_file.path):
            data = LogSegmentData(
                log_segment=FileLogSource(segment.log_file, guard),
                offset_index=bytes(segment.offset_index_file.data),
                time_index=bytes(segment.time_index_file.data),
                transaction_index=None if transactions.is_empty else transactions.path.read_bytes(),
                producer_snapshot=_snapshot(state, end),
                leader_epochs=format_leader_epochs(state.leader_epochs.entries_in_range(-1, end)),
            )
        if summary is not None:
            # The files describe placeholders, so build the log and indexes of the real batches.
            data = await materialised_data(
                diskless,
                summary,
                base_offset,
                aborted=transactions.entries,
                interval_bytes=state.config.index_interval_bytes,
                leader_epochs=data.leader_epochs,
                producer_snapshot=data.producer_snapshot,
            )
        yield data


def _snapshot(state: LogState, offset: int) -> bytes | None:
    """Returns the producer snapshot before `offset`, with the outcomes of its open transactions.

    Returns None if the file is missing, as in a log that is older than snapshots.
    """
    try:
        data = snapshot_path(state.directory, offset).read_bytes()
    except FileNotFoundError:
        return None
    return with_outcomes(state, offset, data, partial(local_aborted_transactions, state))
