"""Marker file for logs that must be compared with remote storage."""

from pathlib import Path
from typing import Final

from aquifer_rpc.process.paths import exists

from aquifer_broker.log.atomic_file import fsync_directory, write_atomically

REMOTE_CHECK_NAME: Final = "remote-check-pending"
"""Specific to Aquifer; Kafka ignores it. It survives a crash between creating an empty log and restoring it."""


def require_check(directory: Path) -> None:
    """Writes the marker durably. Blocks."""
    write_atomically(directory / REMOTE_CHECK_NAME, b"")


def is_check_due(directory: Path) -> bool:
    """Whether the marker exists. Blocks."""
    return exists(directory / REMOTE_CHECK_NAME)


def remove_check(directory: Path) -> None:
    """Removes the marker durably. Idempotent. Blocks."""
    (directory / REMOTE_CHECK_NAME).unlink(missing_ok=True)
    fsync_directory(directory)
