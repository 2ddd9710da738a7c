"""The file in which a process keeps the newest database position that it has seen.

The file has one line: the position and its CRC-32.
"""

import os
import zlib
from pathlib import Path
from typing import Final

from aquifer_core.cluster_metadata.database_position import DatabasePosition

from aquifer_rpc.process.durability import flush_to_disk

POSITION_FILE: Final = "database-position"

_LINE_BYTES: Final = 62


def read_position(directory: Path) -> DatabasePosition | None:
    """Returns the position in a directory's file, or None if that is missing, unreadable or corrupt.

    This function blocks.
    """
    try:
        with (directory / POSITION_FILE).open("rb") as file:
            line = file.read(_LINE_BYTES)
    except OSError:
        return None
    position = DatabasePosition.parse(line.partition(b" ")[0].decode(errors="replace"))
    # Encoding the position again verifies the line's checksum.
    return position if position is not None and line == _line(position) else None


def write_position(directory: Path, position: DatabasePosition) -> None:
    """Overwrites the file in place; its line fits in one disk sector. This function blocks.

    The position then survives a crash of the process, but not a power failure until
    `flush_position`.
    """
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
