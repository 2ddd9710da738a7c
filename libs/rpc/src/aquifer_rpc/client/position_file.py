"""The file in which a process keeps its database position."""

import os
import zlib
from pathlib import Path
from typing import Final

from aquifer_core.cluster_metadata.database_position import DatabasePosition

from aquifer_rpc.process.durability import flush_to_disk

POSITION_FILE: Final = "database-position"

_LINE_BYTES: Final = 62


def read_position(directory: Path) -> DatabasePosition | None:
    """Reads a directory's position, or returns None if the file is missing, unreadable or corrupt. Blocks."""
    try:
        with (directory / POSITION_FILE).open("rb") as file:
            line = file.read(_LINE_BYTES)
    except OSError:
        return None
    position = DatabasePosition.parse(line.partition(b" ")[0].decode(errors="replace"))
    return position if position is not None and line == _line(position) else None


def write_position(directory: Path, position: DatabasePosition) -> None:
    """Overwrites the file's one sector in place. It then survives the process, but not yet a power failure. Blocks."""
    descriptor = os.open(f"{directory}/{POSITION_FILE}", os.O_WRONLY | os.O_CREAT, 0o644)
    try:
        os.write(descriptor, _line(position))
    finally:
        os.close(descriptor)


def flush_position(directory: Path) -> None:
    """Makes the file and its name durable. Blocks."""
    for path in (directory / POSITION_FILE, directory):
        descriptor = os.open(path, os.O_RDONLY)
        try:
            flush_to_disk(descriptor)
        finally:
            os.close(descriptor)


def _line(position: DatabasePosition) -> bytes:
    text = str(position).encode()
    return b"%s %08x\n" % (text, zlib.crc32(text))
