"""Loading a log from its directory, with recovery after an unclean shutdown."""

from dataclasses import dataclass
from pathlib import Path

import structlog
from aquifer_core.errors import CorruptIndexError, CorruptRecordError
from aquifer_core.formats.log_dir.leader_epoch_checkpoint import parse_leader_epochs
from aquifer_core.formats.log_dir.segment_files import (
    DELETED_SUFFIX,
    LEADER_EPOCH_CHECKPOINT_NAME,
    LOG_SUFFIX,
    OFFSET_INDEX_SUFFIX,
    TIME_INDEX_SUFFIX,
    TRANSACTION_INDEX_SUFFIX,
    parse_base_offset,
    segment_file_name,
)
from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochCache, LeaderEpochEntry
from aquifer_rpc.process.paths import exists

from aquifer_broker.log.atomic_file import fsync_directory
from aquifer_broker.log.compaction.checkpoint import CleanerCheckpoint
from aquifer_broker.log.compaction.swap import recover_kafka_swaps, recover_swaps
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.producers.snapshots import (
    rebuild_producer_state,
    remove_snapshots_above,
    remove_stray_snapshots,
    write_missing_snapshot,
)
from aquifer_broker.log.recovery.epoch_rebuild import add_older_entries, scan_leader_epochs
from aquifer_broker.log.recovery.remote_check import is_check_due, require_check
from aquifer_broker.log.recovery.segment_recovery import recover_segment
from aquifer_broker.log.segments.collection import LogSegments
from aquifer_broker.log.segments.segment import LogSegment
from aquifer_broker.log.state import LogState

logger = structlog.get_logger(__name__)

_INDEX_SUFFIXES = (OFFSET_INDEX_SUFFIX, TIME_INDEX_SUFFIX, TRANSACTION_INDEX_SUFFIX)
# Left behind by a crash between two renames; `.cleaned` by Kafka's compaction.
_LEFTOVER_SUFFIXES = (DELETED_SUFFIX, ".tmp", ".cleaned")


@dataclass(frozen=True, slots=True, kw_only=True)
class LogCheckpoints:
    """A log's entries in the checkpoint files.

    Attributes:
        clean_shutdown: Nothing has to be recovered.
        log_start_offset: None when the file does not name the log.
    """

    clean_shutdown: bool = False
    recovery_point: int = 0
    log_start_offset: int | None = None
    high_watermark: int = 0


def load_log(
    directory: Path,
    topic_id_partition: TopicIdPartition,
    config: LogConfig,
    checkpoints: LogCheckpoints,
    now_ms: int,
) -> LogState:
    """Loads a log, or makes an empty one in an empty directory. Blocks.

    Raises:
        OSError: The disk failed.
    """
    # First deal with replacements of segments, such as by compaction, that a crash interrupted.
    recover_swaps(directory)
    recover_kafka_swaps(directory)
    _remove_leftovers(directory)
    segments = [
        LogSegment(directory, base_offset, config, now_ms=now_ms, create=False)
        for base_offset in _base_offsets(directory)
    ]
    try:
        return _load(
            directory, topic_id_partition, config, checkpoints, segments=segments, now_ms=now_ms
        )
    except BaseException:
        for segment in segments:
            segment.release()
        raise


def _load(
    directory: Path,
    topic_id_partition: TopicIdPartition,
    config: LogConfig,
    checkpoints: LogCheckpoints,
    *,
    segments: list[LogSegment],
    now_ms: int,
) -> LogState:
    """Recovers `segments`, and builds the log's state from them and from the checkpoints.

    It settles the log's start and end, then its leader epochs, and then its producer state. A log
    without segments gets an empty one at its start offset.
    """
    # Recover the segments, and find the log's start and end.
    saved_epochs = _load_epochs(directory)
    epochs = LeaderEpochCache(saved_epochs or ())
    was_recovered = _recover(directory, config, segments, epochs, checkpoints)
    log_start = checkpoints.log_start_offset or 0
    end_offset = segments[-1].next_offset() if segments else log_start
    if segments and end_offset < log_start:
        logger.warning(
            "log_ends_below_its_start", directory=str(directory), log_start_offset=log_start
        )
        _drop(directory, config, segments)
    may_lack_records = _may_lack_records(directory, config, lost=not segments)
    if segments:
        epochs = _with_local_epochs(
            directory, segments, epochs, log_start, known=saved_epochs is not None
        )
    else:
        end_offset = log_start
        segments.append(LogSegment(directory, log_start, config, now_ms=now_ms, create=True))
        remove_snapshots_above(directory, -1)  # All of them.
        # After a power cut, a directory without a segment would look as if somebody had emptied it.
        fsync_directory(directory)
        epochs.clear()
    segments[-1].start_growing()
    first_base = segments[0].base_offset
    if not config.tiered:
        log_start = max(log_start, first_base)
    epochs.truncate_from_end(end_offset)
    # With `tiers_deleted_records`, records below the log start stay here until they are tiered, so
    # that they can be restored from the trash. The earliest epoch shows where those records begin.
    kept_start = log_start
    if config.tiers_deleted_records and epochs.earliest is not None:
        kept_start = min(log_start, max(first_base, epochs.earliest.start_offset))
    epochs.truncate_from_start(kept_start)
    # Rebuild the producer state.
    remove_snapshots_above(directory, end_offset)
    remove_stray_snapshots(directory, {segment.base_offset for segment in segments})
    producers = rebuild_producer_state(directory, segments, end_offset)
    # `summarize` builds the in-memory index of a segment that has placeholders.
    loaded = LogSegments(segments)
    for segment in segments[:-1]:
        loaded.summarize(segment)
        # Few segments are read later, and those reopen their files.
        segment.release()
    loaded.summarize(loaded.active)
    high_watermark = max(log_start, first_base, min(checkpoints.high_watermark, end_offset))
    producers.on_high_watermark(high_watermark)
    return LogState(
        topic_id_partition=topic_id_partition,
        directory=directory,
        config=config,
        segments=loaded,
        producers=producers,
        leader_epochs=epochs,
        log_start_offset=log_start,
        first_local_offset=max(kept_start, first_base),
        log_end_offset=end_offset,
        high_watermark=high_watermark,
        recovery_point=min(checkpoints.recovery_point, end_offset) if was_recovered else end_offset,
        epochs_saved=epochs.entries == saved_epochs,
        may_lack_records=may_lack_records,
        cleaned=CleanerCheckpoint.load(directory, segments[-1].base_offset),
        was_compacted=CleanerCheckpoint.exists(directory),
    )


def _remove_leftovers(directory: Path) -> None:
    """Deletes the temporary files that a crash has left, and indexes that have no `.log` file."""
    for path in list(directory.iterdir()):
        if path.suffix in _LEFTOVER_SUFFIXES:
            path.unlink(missing_ok=True)
        elif path.suffix in _INDEX_SUFFIXES:
            base_offset = parse_base_offset(path.name)
            if base_offset is None:
                continue
            if not exists(directory / segment_file_name(base_offset, LOG_SUFFIX)):
                logger.warning("orphan_index_removed", path=str(path))
                path.unlink()


def _base_offsets(directory: Path) -> list[int]:
    names = (path.name for path in directory.iterdir() if path.suffix == LOG_SUFFIX)
    return sorted(offset for name in names if (offset := parse_base_offset(name)) is not None)


def _may_lack_records(directory: Path, config: LogConfig, *, lost: bool) -> bool:
    """Returns whether remote storage may have records that the local log has lost.

    A marker file in the directory says so. This call first writes the marker if the log is tiered
    and has no segments (`lost`). Call it before creating a new segment: otherwise a crash could
    leave an empty log that looks complete.
    """
    if lost and config.tiered:
        require_check(directory)
    return is_check_due(directory)


def _load_epochs(directory: Path) -> tuple[LeaderEpochEntry, ...] | None:
    """The checkpointed epochs; None if the file is missing or unreadable."""
    path = directory / LEADER_EPOCH_CHECKPOINT_NAME
    try:
        return LeaderEpochCache(parse_leader_epochs(path.read_bytes())).entries
    except FileNotFoundError:
        return None
    except CorruptIndexError as error:
        logger.warning("leader_epochs_corrupt", path=str(path), error=str(error))
        return None


def _with_local_epochs(
    directory: Path,
    segments: list[LogSegment],
    epochs: LeaderEpochCache,
    start: int,
    *,
    known: bool,
) -> LeaderEpochCache:
    """Returns `epochs`, completed with any older epochs from the headers of the local batches.

    Epochs can be missing for two reasons. The epoch checkpoint file may be lost, in which case
    `known` is False. Or the file was truncated at a new log start, and the broker crashed before it
    checkpointed that log start. `start` is the log start that was checkpointed.

    Epochs that are only in remote storage are restored later, by tiering.
    """
    earliest = epochs.earliest if known else None
    if earliest is not None and earliest.start_offset <= max(start, segments[0].base_offset):
        return epochs  # They cover all local records.
    segments_to_scan = segments
    if earliest is not None:
        segments_to_scan = [
            segment for segment in segments if segment.base_offset < earliest.start_offset
        ]
    scanned = scan_leader_epochs(segments_to_scan)
    if known:
        add_older_entries(epochs, scanned.entries)
    else:
        epochs = scanned
    logger.warning("leader_epochs_rebuilt", directory=str(directory), epochs=len(epochs))
    return epochs


def _recover(
    directory: Path,
    config: LogConfig,
    segments: list[LogSegment],
    epochs: LeaderEpochCache,
    checkpoints: LogCheckpoints,
) -> bool:
    """Recovers the segments that may be torn or have invalid indexes. Returns whether there were any.

    A segment may be *torn* if it had unflushed writes at a crash. Recovery truncates a segment at
    its first invalid batch. If that segment may be torn, all later segments are dropped too, as
    they would follow lost writes. If it had been flushed, the later segments are kept.
    """
    recovered = False
    for index, segment in enumerate(list(segments)):
        may_be_torn = _may_be_torn(segments, index, checkpoints)
        if not may_be_torn and _is_sound(segment, is_last=index + 1 == len(segments)):
            continue
        recovered = True
        # Recovery replays the segment's batches, so it needs the producer state at its start.
        producers = rebuild_producer_state(directory, segments[:index], segment.base_offset)
        write_missing_snapshot(directory, producers)
        remove_snapshots_above(directory, segment.base_offset)
        next_base_offset = segments[index + 1].base_offset if index + 1 < len(segments) else None
        truncated_bytes = recover_segment(segment, producers, epochs, next_base_offset)
        segment.finish()
        segment.release()
        if truncated_bytes and may_be_torn:
            _drop(directory, config, segments, index + 1)
            break
    return recovered


def _may_be_torn(segments: list[LogSegment], index: int, checkpoints: LogCheckpoints) -> bool:
    if checkpoints.clean_shutdown:
        return False
    is_last = index + 1 == len(segments)
    return is_last or segments[index + 1].base_offset > checkpoints.recovery_point


def _is_sound(segment: LogSegment, *, is_last: bool) -> bool:
    """Loads a segment's state from its indexes, and returns False if it needs recovery.

    The last segment is also made the active one, and must end with a whole batch.
    """
    try:
        segment.load_state()
        if is_last:
            segment.start_growing()
            # This raises if the file ends in an invalid batch. Records appended after such a batch
            # would be lost with it.
            segment.next_offset()
        else:
            # Few segments are read later, and those reopen their files.
            segment.release()
    except (CorruptIndexError, CorruptRecordError) as error:
        logger.warning("segment_unsound", path=str(segment.log_file.path), error=str(error))
        return False
    return True


def _drop(directory: Path, config: LogConfig, segments: list[LogSegment], start: int = 0) -> None:
    """Deletes the segments from the index `start` on, newest first, and removes them from the list.

    A tiered log is first marked for a check against remote storage, since a crash would leave no
    other trace of the loss.
    """
    if config.tiered and segments[start:]:
        require_check(directory)
    for segment in reversed(segments[start:]):
        logger.warning("segment_dropped", path=str(segment.log_file.path))
        segment.close()
        for path in segment.files():
            path.unlink(missing_ok=True)
    del segments[start:]
