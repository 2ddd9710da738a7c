"""Crash-safe replacement of segments by their compacted copy.

The copy is written to `cleaning/` and flushed. Renaming that directory to `swap-BASE-END` commits
it. The old segments are then removed and the new files move up, the `.log` file first. After a
crash, `cleaning/` is discarded and a swap directory is completed.
"""

import os
import re
import shutil
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

import structlog
from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.record_batch import validate_crc
from aquifer_core.formats.log_dir.segment_files import (
    LOG_SUFFIX,
    PRODUCER_SNAPSHOT_SUFFIX,
    parse_base_offset,
    segment_file_name,
)
from aquifer_rpc.process.durability import flush_to_disk
from aquifer_rpc.process.paths import entries_like, exists

from aquifer_broker.log.append.roll import delete_segments
from aquifer_broker.log.atomic_file import fsync_directory
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.resources import LogResources
from aquifer_broker.log.segments.batch_scan import next_batch, read_batch
from aquifer_broker.log.segments.log_file import LogFile
from aquifer_broker.log.segments.open_files import needs_free_file
from aquifer_broker.log.segments.segment import LogSegment
from aquifer_broker.log.state import LogState

logger = structlog.get_logger(__name__)

STAGING_NAME: Final = "cleaning"
_KAFKA_SWAP_SUFFIX: Final = ".swap"


def discard_staging(directory: Path) -> None:
    """Removes an uncommitted copy. Blocks."""
    shutil.rmtree(directory / STAGING_NAME, ignore_errors=True)


async def swap_segments(
    state: LogState, resources: LogResources, old: Sequence[LogSegment], staged: LogSegment
) -> None:
    """Replaces the consecutive segments `old` with `staged`, their compacted copy.

    The caller ensures that no truncation, retention or move runs meanwhile.

    Raises:
        TooManyOpenFilesError: Nothing was changed.
        OSError: The disk failed; the log must be loaded again.
    """
    swap = state.directory / f"swap-{staged.base_offset}-{state.end_of(old[-1])}"
    # The directory is opened for its flushes first, so that a lack of descriptors changes nothing.
    with needs_free_file(state.directory):
        descriptor = os.open(state.directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        (state.directory / STAGING_NAME).rename(swap)
        try:
            await on_disk(flush_to_disk, descriptor)
        finally:
            # The rename has committed the swap. It is completed even if the task is cancelled,
            # because the log must not change while a committed swap is pending.
            delete_segments(state, resources, old[1:], "compaction")
            # `delete_segments` would also delete the first segment's producer snapshot. That
            # snapshot must stay, because `staged` has the same base offset.
            resources.cleaner.schedule(
                old[0].mark_deleted(), state.config.file_delete_delay_ms, old[0].release
            )
            # Move the new segment's files from the swap directory into the log's directory.
            for file in staged.parts():
                file.path = state.directory / file.path.name
                if exists(swap / file.path.name):
                    (swap / file.path.name).rename(file.path)
            state.segments.add(staged)
            swap.rmdir()
        await on_disk(flush_to_disk, descriptor)
    finally:
        os.close(descriptor)


def recover_swaps(directory: Path) -> None:
    """Completes or discards an interrupted swap before the log is loaded. Blocks."""
    discard_staging(directory)
    for swap in entries_like(directory, "swap-*"):
        if (match := re.fullmatch(r"swap-(\d+)-(\d+)", swap.name)) is None:
            continue
        base, end = map(int, match.groups())
        log_file = swap / segment_file_name(base, LOG_SUFFIX)
        # The `.log` file is moved only after the old segments are removed. If it has left the swap
        # directory, removing the segments again would delete the new segment.
        if exists(log_file):
            _remove_segments(directory, base, end)
            log_file.rename(directory / log_file.name)
        for path in list(swap.iterdir()):
            path.rename(directory / path.name)
        swap.rmdir()
        fsync_directory(directory)


def recover_kafka_swaps(directory: Path) -> None:
    """Completes or discards a swap that Apache Kafka's cleaner left, as its LogLoader does. Blocks.

    Kafka renames new segments from `.cleaned` to `.swap`, highest offset first, and only then
    deletes the old ones. Call this before `.cleaned` files are removed.
    """
    swaps = _files_by_offset(directory, _KAFKA_SWAP_SUFFIX)
    if not swaps:
        return
    # A `.cleaned` file shows that the renaming did not finish. The `.swap` files at or above its
    # offset are then discarded, and the old segments stay.
    uncommitted_from = min(_files_by_offset(directory, ".cleaned"), default=max(swaps) + 1)
    for base, files in sorted(swaps.items()):
        log_file = directory / (segment_file_name(base, LOG_SUFFIX) + _KAFKA_SWAP_SUFFIX)
        if base >= uncommitted_from:
            for path in files:
                path.unlink()
            continue
        if log_file in files:
            try:
                _remove_segments(directory, base, _verified_end(log_file, base))
            except CorruptRecordError as error:
                logger.error("corrupt_swap_file_ignored", path=str(log_file), error=str(error))
                continue
        # Remove the `.swap` suffix. The `.log` file goes first, because False sorts before True.
        for path in sorted(files, key=lambda file: LOG_SUFFIX not in file.suffixes):
            path.rename(path.with_suffix(""))
    fsync_directory(directory)


def _files_by_offset(directory: Path, suffix: str) -> dict[int, list[Path]]:
    files: dict[int, list[Path]] = {}
    for path in entries_like(directory, f"*{suffix}"):
        if (offset := parse_base_offset(path.name)) is not None:
            files.setdefault(offset, []).append(path)
    return files


def _verified_end(path: Path, base: int) -> int:
    """Verifies every batch of a `.swap` file, and returns the end of the offsets that it replaces.

    The end is exclusive. An empty file replaces only the segment at `base`.
    """
    position, end = 0, base
    with closing(LogFile(path)) as file:
        while position < file.size_bytes:
            location = next_batch(file, position)
            if location is None or location.base_offset < end:
                raise CorruptRecordError(f"no valid batch at position {position}")
            validate_crc(read_batch(file, location))
            position, end = location.end_position, location.last_offset + 1
    return max(end, base + 1)


def _remove_segments(directory: Path, base: int, end: int) -> None:
    """Deletes the segments with base offsets in [base, end), but no snapshot or `.swap` file."""
    for path in list(directory.iterdir()):
        offset = parse_base_offset(path.name)
        if (
            offset is not None
            and base <= offset < end
            and path.suffix not in (PRODUCER_SNAPSHOT_SUFFIX, _KAFKA_SWAP_SUFFIX)
        ):
            path.unlink()
    fsync_directory(directory)
