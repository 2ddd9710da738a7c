"""Generated keys, passwords and ids, in files that only their owner can read."""

import os
import secrets
from collections.abc import Callable
from pathlib import Path

from aquifer_core.config.text import decode_edited_text
from aquifer_rpc.process.durability import flush_to_disk
from aquifer_rpc.process.paths import exists


def new_secret() -> str:
    """A random token or password."""
    return secrets.token_hex(32)


def kept_text(file: Path, make: Callable[[], str]) -> str:
    """Returns the stripped text of an owner-only file, first creating it from `make` if missing.

    The file is created atomically, so a crash cannot leave it empty.
    """
    if not exists(file):
        replace_private(file, make())
    try:
        return decode_edited_text(file.read_bytes()).strip()
    except ValueError as error:
        raise ValueError(f"{file}: {error}") from None


def replace_private(file: Path, text: str) -> None:
    """Writes an owner-only file atomically, through a temporary file `NAME.new`."""
    fresh = file.with_name(f"{file.name}.new")
    write_private(fresh, text)
    fresh.replace(file)


def write_private(file: Path, text: str) -> None:
    """Writes or replaces a file that only its owner can read, and flushes it to disk."""
    file.unlink(missing_ok=True)
    with os.fdopen(
        os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w", encoding="utf-8"
    ) as handle:
        handle.write(text)
        handle.flush()
        flush_to_disk(handle.fileno())
