"""Atomic, durable replacement of small files. Nothing in a stateless broker's scratch space is flushed."""

import os
from pathlib import Path

from aquifer_core.formats.batches.checksum import Buffer
from aquifer_rpc.process.durability import flush_to_disk

from aquifer_broker.log.dirs.scratch import SCRATCH_NAME
from aquifer_broker.log.segments.open_files import needs_free_file


def write_atomically(path: Path, data: Buffer) -> None:
    """Replaces a file: temporary file, fsync, rename, fsync of the directory. Blocks.

    Raises:
        TooManyOpenFilesError: No descriptor was free for the write or the fsync; the file may
            already be replaced.
        OSError: The disk failed.
    """
    temporary = path.with_name(path.name + ".tmp")
    with needs_free_file(path):
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o644)
    try:
        view = memoryview(data)
        while view:
            view = view[os.write(descriptor, view) :]
        _fsync(descriptor, path)
    finally:
        os.close(descriptor)
    temporary.replace(path)
    fsync_directory(path.parent)


def fsync_directory(path: Path) -> None:
    """Makes renames and new names in a directory durable. Blocks."""
    with needs_free_file(path):
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        _fsync(descriptor, path)
    finally:
        os.close(descriptor)


def fsync_path(path: Path) -> None:
    """Makes a file's content durable; a missing file is ignored. Blocks."""
    try:
        with needs_free_file(path):
            descriptor = os.open(path, os.O_RDONLY)
    except FileNotFoundError:
        return
    try:
        _fsync(descriptor, path)
    finally:
        os.close(descriptor)


def fsync_data(descriptor: int) -> None:
    """Makes an open file's content and size durable. Blocks."""
    flush_to_disk(descriptor, data_only=True)


def _fsync(descriptor: int, path: Path) -> None:
    if SCRATCH_NAME not in path.parts:
        flush_to_disk(descriptor)
