"""Generated passwords and ids, persisted in the data directory."""

import os
from collections.abc import Callable
from pathlib import Path


def kept_text(file: Path, make: Callable[[], str]) -> str:
    """Read an owner-only file, creating it if it is missing.

    The file is created atomically, so a crash cannot leave it empty.
    """
    if not file.exists():
        fresh = file.with_name(f"{file.name}.new")
        write_private(fresh, make())
        fresh.replace(file)
    return file.read_text().strip()


def write_private(file: Path, text: str) -> None:
    """Write or replace an owner-only file."""
    file.unlink(missing_ok=True)
    with os.fdopen(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as handle:
        handle.write(text)
