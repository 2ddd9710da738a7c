"""Marker files that make a move between log dirs recoverable after a crash or disk loss.

All functions block, and raise `OSError` if the disk fails.
"""

from pathlib import Path
from typing import Final

import structlog
from aquifer_core.errors import InvalidRequestError
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.process.paths import exists

from aquifer_broker.log.atomic_file import fsync_directory, write_atomically

logger = structlog.get_logger(__name__)

# Specific to Aquifer; Kafka ignores them. Each holds a directory id.
MOVED_FROM_NAME: Final = "moved-from"
"""Marks the new directory as a copy of the old one. Kept, since the old dir may be offline."""
MOVING_TO_NAME: Final = "moving-to"
"""Written to the old directory before the switch: while the new dir is offline, this copy may be stale."""


def write_marker(directory: Path, name: str, log_dir_id: KafkaUuid) -> None:
    """Writes a marker durably."""
    write_atomically(directory / name, str(log_dir_id).encode())


def has_marker(directory: Path, name: str) -> bool:
    """Whether a marker exists."""
    return exists(directory / name)


def remove_marker(directory: Path, name: str) -> None:
    """Removes a marker durably. Idempotent."""
    (directory / name).unlink(missing_ok=True)
    fsync_directory(directory)


def read_marker(directory: Path, name: str) -> KafkaUuid | None:
    """The directory id in a marker: the zero id if it is unreadable, and None if it is missing."""
    path = directory / name
    try:
        return KafkaUuid.parse(path.read_bytes().decode(errors="replace"))
    except FileNotFoundError:
        return None
    except InvalidRequestError as error:
        logger.warning("move_note_corrupt", path=str(path), error=str(error))
        return KafkaUuid.ZERO
