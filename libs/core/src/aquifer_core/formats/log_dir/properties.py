"""Java properties files (`java.util.Properties`)."""

from collections.abc import Iterator, Mapping

import javaproperties
from javaproperties import KeyValue

from aquifer_core.errors import CorruptIndexError
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.formats.log_dir.checkpoint import decode_text

__all__ = ["KeyValue", "format_properties", "iter_properties", "parse_properties"]


def iter_properties(text: str) -> Iterator[tuple[int, KeyValue]]:
    """Yields each property with the number of its first line.

    Raises:
        ValueError: An escape is malformed; the message names the line.
    """
    line = 1
    try:
        for element in javaproperties.parse(text):
            if isinstance(element, KeyValue):
                yield line, element
            line += element.source.count("\n")
    except javaproperties.InvalidUEscapeError:
        raise ValueError(
            rf"line {line}: malformed \uXXXX escape; write a backslash as \\"
        ) from None


def parse_properties(data: Buffer, name: str) -> dict[str, str]:
    """Parses a file in which every entry has a key and a separator; later keys win.

    Raises:
        CorruptIndexError: A line is malformed; the message starts with `name`, and does not quote the line.
    """
    try:
        entries = list(iter_properties(decode_text(data, name)))
    except ValueError as error:
        raise CorruptIndexError(f"{name}: {error}") from error
    for line, entry in entries:
        # A line without a separator is parsed as a key that consists of the whole line.
        if entry.key in ("", entry.source.strip()):
            raise CorruptIndexError(f"{name}: line {line}: malformed property; expected key=value")
    return {entry.key: entry.value.rstrip() for _, entry in entries}


def format_properties(properties: Mapping[str, str]) -> bytes:
    """Encodes properties, one per line."""
    return javaproperties.dumps(properties, timestamp=False).encode()
