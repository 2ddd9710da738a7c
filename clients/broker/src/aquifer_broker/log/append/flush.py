"""Flushes logs to disk in worker threads. The functions raise `OSError` if the disk fails."""

from collections.abc import Sequence
from contextlib import ExitStack

from aquifer_core.formats.log_dir.leader_epoch_checkpoint import format_leader_epochs
from aquifer_core.formats.log_dir.segment_files import LEADER_EPOCH_CHECKPOINT_NAME

from aquifer_broker.log.atomic_file import fsync_data, fsync_directory, fsync_path, write_atomically
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.errors import TooManyOpenFilesError
from aquifer_broker.log.producers.snapshots import snapshot_path
from aquifer_broker.log.segments.segment import LogSegment
from aquifer_broker.log.state import LogState
from aquifer_broker.log.values import SYNCED_EPOCH_NAME


async def flush_log(state: LogState, offset: int) -> None:
    """Makes everything below an offset durable, indexes included, then moves the recovery point there."""
    async with state.flushing:
        await _save_leader_epochs(state)
        segments = _unflushed(state, offset)
        if not segments:
            return
        # Pinning keeps a file's descriptor open while the worker thread uses it.
        with ExitStack() as pins:
            descriptors = []
            for segment in segments:
                segment.save_indexes()
                descriptors.append(pins.enter_context(segment.log_file.pinned()))
            await on_disk(_fsync, state, segments, descriptors)
        # `finished` lists the rolled segments that still need a flush.
        state.finished = [segment for segment in state.finished if segment not in segments]
        state.recovery_point = max(state.recovery_point, min(offset, state.log_end_offset))


def _unflushed(state: LogState, offset: int) -> list[LogSegment]:
    """Returns the segments to fsync so that all records below `offset` are durable.

    They include all of `state.finished`, the rolled segments whose last writes are not flushed yet.
    As a side effect, deleted segments are removed from that list.
    """
    # Retention may have deleted some of the finished segments since they were rolled.
    finished = [
        segment for segment in state.finished if state.segments.get(segment.base_offset) is segment
    ]
    state.finished = finished
    if offset <= state.recovery_point:
        return list(finished)
    past_recovery_point = [
        segment
        for segment in state.segments.from_offset(state.recovery_point)
        if segment.base_offset < offset and segment not in finished
    ]
    # Flush in order, so that a power failure leaves no gap.
    return sorted([*finished, *past_recovery_point], key=lambda segment: segment.base_offset)


async def save_leader_epochs(state: LogState) -> None:
    """Writes the leader epoch checkpoint if it is not up to date."""
    async with state.flushing:
        await _save_leader_epochs(state)


async def _save_leader_epochs(state: LogState) -> None:
    """Writes the leader epoch checkpoint if it is outdated. The caller holds `state.flushing`."""
    if state.epochs_saved:
        return
    text = format_leader_epochs(state.leader_epochs.entries)
    # The flag is set before the write, so that a change during the write can clear it again.
    state.epochs_saved = True
    try:
        await on_disk(_write_epochs, state, text)
    except OSError, TooManyOpenFilesError:
        state.epochs_saved = False
        raise


def _write_epochs(state: LogState, text: bytes) -> None:
    fsync_path(state.directory / SYNCED_EPOCH_NAME)
    write_atomically(state.directory / LEADER_EPOCH_CHECKPOINT_NAME, text)


def _fsync(state: LogState, segments: Sequence[LogSegment], descriptors: Sequence[int]) -> None:
    for segment, descriptor in zip(segments, descriptors, strict=True):
        fsync_data(descriptor)
        segment.fsync_indexes()
        fsync_path(snapshot_path(state.directory, segment.base_offset))
    fsync_path(state.directory / SYNCED_EPOCH_NAME)
    fsync_directory(state.directory)
