"""Read-only listing of log directories, taken before the broker opens them."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

from aquifer_core.errors import CorruptIndexError
from aquifer_core.formats import segment_files as files
from aquifer_core.formats.leader_epoch_checkpoint import parse_leader_epochs
from aquifer_core.formats.meta_properties import parse_meta_properties
from aquifer_core.formats.offset_checkpoint import parse_offsets
from aquifer_core.formats.partition_metadata import parse_partition_metadata
from aquifer_core.recovery import LocalLog

T = TypeVar("T")


@dataclass(slots=True)
class Inventory:
    """The logs by directory, and the cluster they belong to (empty for new directories)."""

    cluster_id: str = ""
    logs: dict[Path, LocalLog] = field(default_factory=dict)


def take_inventory(log_dirs: Sequence[Path]) -> Inventory:
    """Lists the logs. Unreadable files are skipped; `LogManager` reports them. Blocks."""
    found = Inventory()
    for log_dir in log_dirs:
        meta = _read(log_dir / files.META_PROPERTIES_NAME, parse_meta_properties)
        if meta is not None and not found.cluster_id:
            found.cluster_id = meta.cluster_id or ""
        starts = _read(log_dir / files.LOG_START_OFFSET_CHECKPOINT_NAME, parse_offsets) or {}
        for path in _children(log_dir):
            if (key := files.parse_partition_directory(path.name)) is None:
                continue
            base_offsets = [
                files.parse_base_offset(each.name) or 0
                for each in _children(path)
                if each.suffix == files.LOG_SUFFIX
            ]
            if not base_offsets:
                continue
            topic_id = _read(path / files.PARTITION_METADATA_NAME, parse_partition_metadata)
            epochs = _read(path / files.LEADER_EPOCH_CHECKPOINT_NAME, parse_leader_epochs) or ()
            found.logs[path] = LocalLog(
                topic=key[0],
                topic_id="" if topic_id is None else str(topic_id),
                partition=key[1],
                leader_epoch=max((each.epoch for each in epochs), default=-1),
                start_offset=max(min(base_offsets), starts.get(key, 0)),
            )
    return found


def _read(path: Path, parse: Callable[[bytes], T]) -> T | None:
    try:
        return parse(path.read_bytes())
    except (OSError, CorruptIndexError):
        return None


def _children(directory: Path) -> list[Path]:
    try:
        return list(directory.iterdir())
    except OSError:
        return []
