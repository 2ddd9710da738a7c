"""Rolling a log to a new segment, and removing old segments."""

from collections.abc import Sequence

import structlog

from aquifer_broker.log.producers.snapshots import mark_snapshot_deleted, write_snapshot
from aquifer_broker.log.resources import LogResources
from aquifer_broker.log.segments.open_files import needs_free_file
from aquifer_broker.log.segments.segment import LogSegment
from aquifer_broker.log.state import LogState

logger = structlog.get_logger(__name__)


def roll_log(state: LogState, resources: LogResources, base_offset: int) -> LogSegment:
    """Ends the active segment, and returns a new one that starts at `base_offset` or the log end.

    The higher of the two offsets is used, and a producer snapshot is written for it. An empty
    active segment that starts there already is kept. Nothing is fsynced; `LogResources.on_rolled`
    triggers the flush.

    Raises:
        TooManyOpenFilesError: No descriptor was free. The active segment remains writable.
        OSError: The disk failed.
    """
    active = state.segments.active
    base_offset = max(base_offset, state.log_end_offset)
    if active.base_offset == base_offset:
        return active
    # `prepare_end` adds the segment's final index entries. `finished` lists the segments whose
    # final index entries still need an fsync.
    if active.prepare_end() and active not in state.finished:
        state.finished.append(active)
    with needs_free_file(state.directory):
        state.producers.map_end_offset = base_offset
        write_snapshot(state.directory, state.producers)
        segment = LogSegment(
            state.directory, base_offset, state.config, now_ms=resources.clock.now_ms(), create=True
        )
    active.finish()
    # Compaction may change a rolled segment, so its appends must not be served from memory.
    state.recent.appends.clear()
    state.segments.add(segment)
    resources.on_rolled(state.topic_id_partition)
    logger.info(
        "log_rolled",
        partition=str(state.topic_id_partition),
        base_offset=base_offset,
        finished_base_offset=active.base_offset,
        finished_size_bytes=active.size_bytes,
    )
    return segment


def delete_segments(
    state: LogState, resources: LogResources, segments: Sequence[LogSegment], reason: str
) -> None:
    """Removes segments from the log at once, and schedules the deletion of their files.

    The files stay for `file.delete.delay.ms`, so that readers can finish.

    Raises:
        OSError: The disk failed.
    """
    for segment in segments:
        state.segments.remove(segment)
        paths = segment.mark_deleted()
        paths += mark_snapshot_deleted(state.directory, segment.base_offset)
        resources.cleaner.schedule(paths, state.config.file_delete_delay_ms, segment.release)
        logger.info(
            "segment_deleted",
            partition=str(state.topic_id_partition),
            base_offset=segment.base_offset,
            size_bytes=segment.size_bytes,
            reason=reason,
        )
