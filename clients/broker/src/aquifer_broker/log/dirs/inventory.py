"""Read-only listing of log directories, taken before the broker opens them."""

import os
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from aquifer_core.cluster_metadata.recovery import LocalLog
from aquifer_core.errors import CorruptIndexError, CorruptRecordError
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.formats.log_dir import segment_files as files
from aquifer_core.formats.log_dir.leader_epoch_checkpoint import parse_leader_epochs
from aquifer_core.formats.log_dir.meta_properties import parse_meta_properties
from aquifer_core.formats.log_dir.offset_checkpoint import parse_offsets
from aquifer_core.formats.log_dir.partition_metadata import parse_partition_metadata
from aquifer_core.journal.placeholder import is_placeholder

from aquifer_broker.log.dirs.log_dir import MAX_NAME_BYTES, STRAY_SUFFIX

_STRAY_NAME: Final = re.compile(rf"(.+)\.[0-9a-f]{{32}}{STRAY_SUFFIX}")
_WINDOW_BYTES: Final = 4096


@dataclass(slots=True)
class Inventory:
    """The logs by directory, and the cluster they belong to (empty for new directories).

    Attributes:
        strays: Logs that were set aside; the newest one of each topic id and partition.
    """

    cluster_id: str = ""
    logs: dict[Path, LocalLog] = field(default_factory=dict)
    strays: dict[Path, LocalLog] = field(default_factory=dict)


def take_inventory(log_dirs: Sequence[Path]) -> Inventory:
    """Lists the logs. Unreadable files are skipped; `LogManager` reports them. Blocks."""
    inventory = Inventory()
    strays: dict[Path, LocalLog] = {}
    for log_dir in log_dirs:
        meta = _read(log_dir / files.META_PROPERTIES_NAME, parse_meta_properties)
        if meta is not None and not inventory.cluster_id:
            inventory.cluster_id = meta.cluster_id or ""
        log_starts = _read(log_dir / files.LOG_START_OFFSET_CHECKPOINT_NAME, parse_offsets) or {}
        for path in _children(log_dir):
            if key := files.parse_partition_directory(path.name):
                if log := _describe(path, key, log_starts.get(key, 0)):
                    inventory.logs[path] = log
            elif (key := _stray_partition(path.name)) and (log := _describe(path, key, 0)):
                strays[path] = log
    inventory.strays = _best_strays(strays)
    return inventory


def _best_strays(strays: dict[Path, LocalLog]) -> dict[Path, LocalLog]:
    """Returns the best stray of each topic id and partition. Strays without a topic id are dropped.

    A stray with records is preferred, then the highest leader epoch, then the latest change.
    """
    best_last = sorted(
        strays,
        key=lambda path: (
            not strays[path].empty,
            strays[path].leader_epoch,
            strays[path].modified_ms,
        ),
    )
    # A later path overwrites an earlier one of the same partition.
    best = {(strays[path].topic_id, strays[path].partition): path for path in best_last}
    return {path: strays[path] for path in best.values() if strays[path].topic_id}


def _stray_partition(name: str) -> tuple[str, int] | None:
    """Returns the topic and partition in the name of a `*-stray` directory, or None."""
    match = _STRAY_NAME.fullmatch(name)
    # A name of the maximum length was perhaps truncated, and may lack digits of its partition
    # number.
    if match is None or len(name) >= MAX_NAME_BYTES:
        return None
    return files.parse_partition_directory(match[1])


def _describe(path: Path, key: tuple[str, int], log_start_offset: int) -> LocalLog | None:
    """Describes the log in a directory, or returns None if it has no segment.

    `key` is the topic name and the partition number.
    """
    segments = sorted(file for file in _children(path) if file.suffix == files.LOG_SUFFIX)
    if not segments:
        return None
    topic_id = _read(path / files.PARTITION_METADATA_NAME, parse_partition_metadata)
    epochs = _read(path / files.LEADER_EPOCH_CHECKPOINT_NAME, parse_leader_epochs) or ()
    start_offset = max(files.parse_base_offset(segments[0].name) or 0, log_start_offset)
    modified_ms, empty = 0, False
    with suppress(OSError):
        last = segments[-1].stat()
        modified_ms = last.st_mtime_ns // 1_000_000
        # A log counts as empty only if it has never had a record.
        empty = len(segments) == 1 and start_offset == 0 and last.st_size == 0
    return LocalLog(
        topic=key[0],
        topic_id="" if topic_id is None else str(topic_id),
        partition=key[1],
        leader_epoch=max((entry.epoch for entry in epochs), default=-1),
        start_offset=start_offset,
        modified_ms=modified_ms,
        empty=empty,
        diskless=any(map(_has_placeholders, reversed(segments))),
        active_base_offset=files.parse_base_offset(segments[-1].name) or 0,
    )


def _has_placeholders(segment: Path) -> bool:
    """Whether a segment file holds placeholders.

    The first data batch decides, because a segment never mixes placeholders with inline records.
    """
    with suppress(OSError, CorruptRecordError), segment.open("rb", buffering=0) as file:
        position = 0
        # Placeholders and control batches are small. A window without a whole batch therefore means
        # the end of the file, or a large batch of inline records.
        while batches := list(iter_batches(os.pread(file.fileno(), _WINDOW_BYTES, position))):
            for batch in batches:
                if not batch.is_control:
                    return is_placeholder(batch)
                position += batch.size_bytes
    return False


def _read[T](path: Path, parse: Callable[[bytes], T]) -> T | None:
    try:
        return parse(path.read_bytes())
    except OSError, CorruptIndexError:
        return None


def _children(directory: Path) -> list[Path]:
    try:
        return list(directory.iterdir())
    except OSError:
        return []
