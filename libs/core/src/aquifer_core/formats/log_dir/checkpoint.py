"""Kafka's checkpoint file format: a version line, a count line, then one entry per line."""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from aquifer_core.errors import CorruptIndexError
from aquifer_core.formats.batches.checksum import Buffer

__all__ = ["decode_text", "format_checkpoint", "parse_checkpoint", "parse_int32", "parse_int64"]

_VERSION: Final = 0
_NUMBER: Final = re.compile(r"-?[0-9]{1,19}", re.ASCII)


def decode_text(data: Buffer, name: str) -> str:
    """Decode UTF-8.

    Raises:
        CorruptIndexError: The bytes are not UTF-8; the message starts with the name.
    """
    try:
        return bytes(data).decode("utf-8-sig").replace("\r\n", "\n")
    except UnicodeDecodeError as error:
        raise CorruptIndexError(f"{name}: not UTF-8 at byte {error.start}") from error


def parse_checkpoint(data: Buffer, name: str, field_count: int) -> Iterator[tuple[str, list[str]]]:
    """Yield each entry's location (for error messages) and fields.

    Raises:
        CorruptIndexError: The version, count or number of fields is wrong; the message names the file and
            line.
    """
    lines = [line.strip() for line in decode_text(data, name).split("\n")]
    while lines and not lines[-1]:
        lines.pop()
    if len(lines) < 2:
        raise CorruptIndexError(f"{name}: line {len(lines) + 1} is missing")
    version = parse_int32(lines[0], f"{name}: line 1")
    if version != _VERSION:
        raise CorruptIndexError(f"{name}: line 1: version {version} is not supported")
    count = parse_int32(lines[1], f"{name}: line 2")
    if count != len(lines) - 2:
        raise CorruptIndexError(
            f"{name}: line 2: {count} entries declared, {len(lines) - 2} present"
        )
    for number, line in enumerate(lines[2:], start=3):
        where = f"{name}: line {number}"
        fields = line.split()
        if len(fields) != field_count:
            raise CorruptIndexError(f"{where}: malformed entry {line!r}")
        yield where, fields


def format_checkpoint(lines: Iterable[str]) -> bytes:
    """Encode entries, given without line ends."""
    entries = list(lines)
    return "".join(f"{line}\n" for line in (str(_VERSION), str(len(entries)), *entries)).encode()


def parse_int32(text: str, where: str) -> int:
    """Parse a decimal number of 32 bits.

    Raises:
        CorruptIndexError: The text is not such a number; the message starts with `where`.
    """
    return _parse_int(text, 32, where)


def parse_int64(text: str, where: str) -> int:
    """Parse a decimal number of 64 bits.

    Raises:
        CorruptIndexError: The text is not such a number; the message starts with `where`.
    """
    return _parse_int(text, 64, where)


def _parse_int(text: str, bits: int, where: str) -> int:
    if _NUMBER.fullmatch(text) is None or not -(1 << bits - 1) <= int(text) < 1 << bits - 1:
        raise CorruptIndexError(f"{where}: {text!r} is not a {bits}-bit integer")
    return int(text)
