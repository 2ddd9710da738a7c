"""The demo's records: excerpts of the Python standard library's sources, or the lines of a user's file."""

import json
import sysconfig
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from aquifer_core.config.text import decode_edited_text

MIB = 1024 * 1024
_DEFAULT_BYTES = 256 * MIB
_DEFAULT_MAX_RECORDS = 500_000
"""With more records, the Python client's loop dominates the run time."""
_EXCERPT_CHARACTERS = 4096
_MAX_LINE_BYTES = 990_000
"""librdkafka's `message.max.bytes`, less room for the key and the batch header."""
_TIMESTAMP_STEP_RECORDS = 16
"""Neighbouring records share a timestamp, so a lookup by time has to find the first of several."""


@dataclass(frozen=True, slots=True)
class Line:
    """One record to produce; its value has no line break."""

    key: bytes
    value: bytes


def load_lines(source: Path | None = None) -> list[Line]:
    """Load the lines of a file, or JSON lines with excerpts of the standard library if it is None.

    Raises:
        OSError: the file cannot be read.
        ValueError: it is empty, it is not UTF-8, or a line is too long for a record.
    """
    lines = list(_lines_of(source) if source else _standard_library())
    if not lines:
        raise ValueError(f"{source}: no lines to tier; give a text file with one record per line")
    return lines


def default_bytes(lines: list[Line]) -> int:
    """How much to produce when the user gives no amount."""
    return min(_DEFAULT_BYTES, _size_bytes(lines) * _DEFAULT_MAX_RECORDS // len(lines))


def repeated(lines: list[Line], min_bytes: int) -> Iterator[Line]:
    """Repeat all lines until their keys and values total at least `min_bytes`."""
    for _ in range(max(1, -(-min_bytes // _size_bytes(lines)))):
        yield from lines


def timestamp_ms(base_ms: int, sequence: int) -> int:
    """Timestamp of the n-th record of a partition; rises slowly, with ties."""
    return base_ms + sequence // _TIMESTAMP_STEP_RECORDS


def _size_bytes(lines: list[Line]) -> int:
    return sum(len(line.key) + len(line.value) for line in lines)


def _standard_library() -> Iterator[Line]:
    """Yields the standard library's sources in excerpts, each as JSON with the file's path as its key."""
    root = Path(sysconfig.get_paths()["stdlib"])
    packages = (path for path in root.iterdir() if path.name != "site-packages")
    files = [*root.glob("*.py"), *(file for path in packages for file in path.rglob("*.py"))]
    for file in sorted(files):
        text = file.read_text("utf-8", errors="replace")
        key = bytes(file.relative_to(root))
        for start in range(0, len(text), _EXCERPT_CHARACTERS):
            excerpt = {"position": start, "text": text[start : start + _EXCERPT_CHARACTERS]}
            yield Line(key, json.dumps(excerpt).encode())


def _lines_of(file: Path) -> Iterator[Line]:
    """Yields each line of a file as a record, with the key `folder/file:line number`."""
    name = bytes(Path(*file.parts[-2:]))
    try:
        data = decode_edited_text(file.read_bytes()).encode()
    except ValueError as error:
        raise ValueError(f"{file}: {error}") from None
    for number, value in enumerate(data.splitlines(), start=1):
        if len(value) > _MAX_LINE_BYTES:
            raise ValueError(
                f"{file}:{number}: the line has {len(value):,} bytes; split it into lines of at "
                f"most {_MAX_LINE_BYTES:,}"
            )
        yield Line(b"%b:%d" % (name, number), value)
