"""Writes, removes and loads producer snapshot files."""

from collections.abc import Collection, Iterable
from itertools import pairwise
from pathlib import Path

import structlog
from aquifer_core.errors import CorruptIndexError, CorruptRecordError
from aquifer_core.formats.batches.control_records import marker_of
from aquifer_core.formats.log_dir.segment_files import (
    DELETED_SUFFIX,
    PRODUCER_SNAPSHOT_SUFFIX,
    parse_base_offset,
    segment_file_name,
)
from aquifer_core.producers.state import ProducerState
from aquifer_rpc.process.paths import exists

from aquifer_broker.log.segments.batch_scan import BatchLocation, find_batch, next_batch, read_batch
from aquifer_broker.log.segments.segment import LogSegment
from aquifer_broker.log.values import AppendedBatch

logger = structlog.get_logger(__name__)


def snapshot_path(directory: Path, offset: int) -> Path:
    """The file with the state before an offset."""
    return directory / segment_file_name(offset, PRODUCER_SNAPSHOT_SUFFIX)


def snapshot_offsets(directory: Path) -> list[int]:
    """Offsets of all snapshot files, ascending."""
    names = (path.name for path in directory.iterdir() if path.suffix == PRODUCER_SNAPSHOT_SUFFIX)
    return sorted(offset for name in names if (offset := parse_base_offset(name)) is not None)


def write_snapshot(directory: Path, producers: ProducerState) -> Path:
    """Writes the snapshot at the state's offset, atomically, without fsync."""
    path = snapshot_path(directory, producers.map_end_offset)
    temporary = path.with_name(path.name + ".tmp")
    temporary.write_bytes(producers.to_snapshot())
    return temporary.replace(path)


def write_missing_snapshot(directory: Path, producers: ProducerState) -> None:
    """Writes the snapshot at the state's offset unless it exists. As in Kafka, offset 0 has none."""
    offset = producers.map_end_offset
    if offset > 0 and not exists(snapshot_path(directory, offset)):
        write_snapshot(directory, producers)


def mark_snapshot_deleted(directory: Path, offset: int) -> list[Path]:
    """Renames a snapshot, so that its delayed deletion cannot hit a newer one. Returns the new path, if any."""
    path = snapshot_path(directory, offset)
    try:
        return [path.rename(path.with_name(path.name + DELETED_SUFFIX))]
    except FileNotFoundError:
        return []


def remove_snapshots_above(directory: Path, offset: int, *, keep: int | None = None) -> None:
    """Removes snapshots of records that the log no longer has, optionally keeping one."""
    for snapshot_offset in snapshot_offsets(directory):
        if snapshot_offset > offset and snapshot_offset != keep:
            snapshot_path(directory, snapshot_offset).unlink(missing_ok=True)


def remove_stray_snapshots(directory: Path, base_offsets: Collection[int]) -> None:
    """Keeps the snapshots that belong to segments, and the newest of the others."""
    strays = [offset for offset in snapshot_offsets(directory) if offset not in base_offsets]
    for offset in strays[:-1]:
        snapshot_path(directory, offset).unlink(missing_ok=True)


def rebuild_producer_state(
    directory: Path, segments: Iterable[LogSegment], end_offset: int
) -> ProducerState:
    """Returns the producer state below `end_offset`. Blocks.

    It loads the newest usable snapshot, and replays the batches after it. `map_end_offset` is the
    offset up to which the state is complete. If a replayed segment has no snapshot at its base
    offset, one is written, because tiering the previous segment needs that snapshot.
    """
    producers = _newest_state(directory, end_offset)
    for segment, following in pairwise((*segments, None)):
        assert segment is not None
        if segment.base_offset > end_offset:
            break
        if following is not None and following.base_offset <= producers.map_end_offset:
            continue  # The state covers this whole segment already.
        producers.map_end_offset = max(producers.map_end_offset, segment.base_offset)
        if segment.base_offset == producers.map_end_offset:
            write_missing_snapshot(directory, producers)
        try:
            _replay(segment, producers, end_offset)
        except CorruptRecordError as error:
            # Corruption in a flushed segment, which a read will report. Later segments are still
            # replayed.
            path = str(segment.log_file.path)
            logger.warning("producers_lost_to_damage", path=path, error=str(error))
        if following is not None:
            # Only the last segment keeps its file open. The others reopen theirs on demand.
            segment.log_file.close()
    producers.map_end_offset = end_offset
    return producers


def _newest_state(directory: Path, end_offset: int) -> ProducerState:
    """Loads the newest valid snapshot at or below `end_offset`, and deletes corrupt ones on the way.

    Returns an empty state if there is none.
    """
    for offset in reversed(snapshot_offsets(directory)):
        path = snapshot_path(directory, offset)
        if offset > end_offset:
            continue
        try:
            return ProducerState.from_snapshot(offset, path.read_bytes())
        except CorruptIndexError as error:
            logger.warning("producer_snapshot_corrupt", path=str(path), error=str(error))
            path.unlink(missing_ok=True)
    return ProducerState()


def _replay(segment: LogSegment, producers: ProducerState, end_offset: int) -> None:
    """Applies a segment's batches to `producers`, from its `map_end_offset` up to `end_offset`."""
    start = max(producers.map_end_offset, segment.base_offset)
    position = segment.offset_index.lookup(start).position
    location = find_batch(segment.log_file, position, start)
    while location is not None and location.base_offset < end_offset:
        if location.producer_id >= 0:
            _apply(segment, producers, location)
        producers.map_end_offset = location.last_offset + 1
        location = next_batch(segment.log_file, location.end_position)


def _apply(segment: LogSegment, producers: ProducerState, location: BatchLocation) -> None:
    batch = read_batch(segment.log_file, location)
    marker = marker_of(batch)
    producers.apply(batch, AppendedBatch.of(batch), marker)
