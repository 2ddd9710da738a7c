"""Partial and full log truncation."""

from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from pathlib import Path

import structlog
from aquifer_core.formats.log_dir.leader_epoch_checkpoint import format_leader_epochs
from aquifer_core.formats.log_dir.segment_files import LEADER_EPOCH_CHECKPOINT_NAME
from aquifer_core.leader_epoch import LeaderEpochCache, LeaderEpochEntry
from aquifer_core.producers.state import ProducerState

from aquifer_broker.log.append.flush import save_leader_epochs
from aquifer_broker.log.atomic_file import fsync_data, fsync_directory, write_atomically
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.producers.snapshots import (
    rebuild_producer_state,
    remove_snapshots_above,
    snapshot_offsets,
    snapshot_path,
)
from aquifer_broker.log.resources import LogResources
from aquifer_broker.log.segments.segment import LogSegment
from aquifer_broker.log.state import LogState

logger = structlog.get_logger(__name__)


def batch_start(state: LogState, offset: int) -> int:
    """The base offset of the batch that holds an offset, or the offset itself if none does."""
    segment = state.segments.floor(offset)
    batch = segment.find(offset) if segment is not None else None
    return offset if batch is None else min(offset, batch.base_offset)


async def truncate_log(state: LogState, offset: int) -> bool:
    """Durably drops the local records at and after `offset`, and returns whether there were any.

    The caller keeps appends from running.

    Raises:
        OSError: The disk failed.
    """
    has_records = offset < state.log_end_offset
    # The lock keeps flushes out. A concurrent flush could raise the recovery point again, or save
    # the truncated epochs while the records are still on the disk.
    async with state.flushing:
        if has_records:
            _drop_tail(state, offset, await _rebuild_producers(state, offset))
        if state.leader_epochs.truncate_from_end(offset):
            state.epochs_saved = False
        if has_records:
            with state.segments.active.log_file.pinned() as descriptor:
                await on_disk(_fsync_tail, state.directory, descriptor)
    await save_leader_epochs(state)
    return has_records


def _drop_tail(state: LogState, offset: int, producers: ProducerState) -> None:
    """Deletes the records from `offset` on, and lowers all offsets of the log to match.

    `producers` is the producer state below `offset`. Nothing is flushed.
    """
    logger.info(
        "log_truncated",
        partition=str(state.topic_id_partition),
        before=state.log_end_offset,
        after=offset,
    )
    # Newest first, so that a crash leaves no gap.
    for segment in reversed(list(state.segments)):
        if segment.base_offset > offset:
            _remove_now(state, segment)
    active = state.segments.active
    active.start_growing()
    state.segments.size_bytes -= active.truncate(offset)
    state.segments.summarize(active)
    state.wal_released_offset = min(state.wal_released_offset, offset)
    state.log_end_offset = offset
    state.high_watermark = min(state.high_watermark, offset)
    state.recovery_point = min(state.recovery_point, offset)
    state.highest_offset_in_remote_storage = min(state.highest_offset_in_remote_storage, offset - 1)
    state.producers = producers
    producers.on_high_watermark(state.high_watermark)
    remove_snapshots_above(state.directory, offset)


def _fsync_tail(directory: Path, descriptor: int) -> None:
    fsync_directory(directory)
    fsync_data(descriptor)


async def _rebuild_producers(state: LogState, offset: int) -> ProducerState:
    """Returns the producer state below `offset`, from the last snapshot and the batches after it."""
    usable = (taken_at for taken_at in snapshot_offsets(state.directory) if taken_at <= offset)
    segments = state.segments.from_offset(max(usable, default=0))
    # Keep the files open while the thread reads them, even if a segment is deleted meanwhile.
    with ExitStack() as pins:
        for segment in segments:
            pins.enter_context(segment.log_file.pinned())
        return await on_disk(rebuild_producer_state, state.directory, segments, offset)


async def restart_log(
    state: LogState,
    resources: LogResources,
    offset: int,
    *,
    epochs: Iterable[LeaderEpochEntry] = (),
    producer_snapshot: bytes | None = None,
) -> None:
    """Empties the log and restarts it at an offset, with the given leader epochs and producer state.

    The new producer snapshot and leader epochs are flushed before the new segment is created. A
    crash therefore leaves the old segments, or no segments, or a new log with all its state.

    Raises:
        CorruptIndexError: The snapshot is corrupt; nothing was changed.
        OSError: The disk failed.
    """
    producers = ProducerState(offset)
    if producer_snapshot is not None:
        producers = ProducerState.from_snapshot(offset, producer_snapshot)
    new_epochs = LeaderEpochCache(epochs).entries
    async with state.flushing:
        await on_disk(_prepare_restart, state, producers, new_epochs)
    for segment in state.segments:
        _remove_now(state, segment)
    # Every snapshot goes, except the one just written.
    remove_snapshots_above(state.directory, -1, keep=offset)
    state.segments.add(
        LogSegment(
            state.directory, offset, state.config, now_ms=resources.clock.now_ms(), create=True
        )
    )
    state.producers = producers
    state.leader_epochs.clear()
    for entry in new_epochs:
        state.leader_epochs.assign(entry.epoch, entry.start_offset)
    state.wal_released_offset = min(state.wal_released_offset, offset)
    state.log_end_offset = state.high_watermark = state.recovery_point = offset
    state.highest_offset_in_remote_storage = min(state.highest_offset_in_remote_storage, offset - 1)
    state.epochs_saved = True


def _prepare_restart(
    state: LogState, producers: ProducerState, epochs: Sequence[LeaderEpochEntry]
) -> None:
    snapshot = snapshot_path(state.directory, producers.map_end_offset)
    write_atomically(snapshot, producers.to_snapshot())
    write_atomically(state.directory / LEADER_EPOCH_CHECKPOINT_NAME, format_leader_epochs(epochs))


def _remove_now(state: LogState, segment: LogSegment) -> None:
    state.segments.remove(segment)
    segment.close()
    for path in segment.files():
        path.unlink(missing_ok=True)
