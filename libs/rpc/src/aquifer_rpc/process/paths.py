"""Says what is on a disk, and raises `OSError` if the disk cannot tell.

The methods of `Path` report an I/O error or a denied permission as an absent file. A caller would then take a
log for empty, or replace a file that it could not see.
"""

import stat
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

ABSENT: Final = (FileNotFoundError, NotADirectoryError)
"""The errors that prove that nothing is at a path."""


def exists(path: Path) -> bool:
    """Whether anything is at the path. Like the other functions, it follows symbolic links."""
    return _mode(path) != 0


def is_dir(path: Path) -> bool:
    """Whether a directory is at the path."""
    return stat.S_ISDIR(_mode(path))


def is_file(path: Path) -> bool:
    """Whether a regular file is at the path."""
    return stat.S_ISREG(_mode(path))


def entries_like(directory: Path, pattern: str) -> list[Path]:
    """Returns the entries whose names match a shell pattern. An absent directory has none."""
    try:
        return [path for path in directory.iterdir() if fnmatchcase(path.name, pattern)]
    except ABSENT:
        return []


def _mode(path: Path) -> int:
    try:
        return path.stat().st_mode
    except ABSENT:
        return 0
