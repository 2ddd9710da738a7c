"""Turns the bytes of a file or pipe into one record per line."""

import codecs
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, TypeAlias

from aquifer_core.text.encoding import Utf8Stream

RAW: Final = "raw"

_MARKS: Final = re.compile(b"^(?:%s)+" % codecs.BOM_UTF8)

Line: TypeAlias = tuple[int, bytes | None, bytes | None]
"""The line's number, the key and the value."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LineFormat:
    """How lines become records.

    Attributes:
        encoding: Python's name of a codec, `RAW` to keep the bytes, or None to detect UTF-8, -16 and -32.
        key: the key of every record.
        key_separator: ends the key, with which each line starts.
        tombstones: an empty value becomes null.
    """

    encoding: str | None = None
    key: bytes | None = None
    key_separator: bytes | None = None
    tombstones: bool = False


class LineParser:
    """Splits input that arrives in pieces into records. It holds no more than one line.

    Args:
        max_bytes: of a key and value together.

    Attributes:
        skipped: blank lines that were left out because they have no key.
    """

    def __init__(self, layout: LineFormat, max_bytes: int) -> None:
        self.skipped = 0
        self._layout = layout
        self._max_bytes = max_bytes
        self._text = None if layout.encoding == RAW else Utf8Stream(layout.encoding)
        self._pending = bytearray()
        self._number = 0
        self._line_end = b"\n"

    def feed(self, data: bytes) -> Iterator[Line]:
        """The records that a piece completes; an empty piece ends the input.

        Raises:
            ValueError: a line cannot be a record. The message has its number and the remedy.
        """
        final = not data
        if self._text:
            data = self._text.feed(data, final=final)
        self._pending += data
        max_length = self._max_bytes + len(self._layout.key_separator or b"") + len(b"\r")
        if self._line_end not in data:
            if not final and len(self._pending) <= max_length:
                return
            # CR ends lines only where no LF does, as in Excel's "CSV (Macintosh)".
            if self._text and self._number == 0:
                self._line_end = b"\r"
        pieces = bytes(self._pending).split(self._line_end)
        if self._text and codecs.BOM_UTF8 in self._pending:
            # Each of several joined files can start with a byte order mark, even an empty one.
            pieces = [_MARKS.sub(b"", piece) for piece in pieces]
        *lines, rest = pieces
        self._pending = bytearray(rest)
        if rest and (final or len(rest) > max_length):
            lines.append(rest)
        for number, line in enumerate(lines, start=self._number + 1):
            self._number = number
            if record := self._record(number, line.removesuffix(b"\r") if self._text else line):
                yield record

    def _record(self, number: int, line: bytes) -> Line | None:
        key, value, separator = self._layout.key, line, self._layout.key_separator
        if len(line) + len(key or b"") - len(separator or b"") > self._max_bytes:
            raise ValueError(
                f"line {number} is longer than the {self._max_bytes:,} bytes that fit into a record;"
                " split it, or raise the topic's max.message.bytes"
            )
        if self._text:
            _check_text(number, line)
        if separator:
            key, found, value = line.partition(separator)
            if not found and not line.strip():
                self.skipped += 1
                return None
            if not found:
                raise ValueError(
                    f"line {number} has no key separator {separator.decode()!r}; add a key, or change --key-separator"
                )
        return number, key, None if self._layout.tombstones and not value else value


def _check_text(number: int, line: bytes) -> None:
    # PowerShell has appended to a file in UTF-8.
    if line.endswith(b"\0\r\0"):
        raise ValueError(
            f"line {number} looks like UTF-16, and those before like UTF-8; save the file as UTF-8 text"
        )
    if not line.isascii():
        try:
            line.decode()
        except UnicodeDecodeError:
            raise ValueError(
                f"line {number} is not valid UTF-8; name its encoding, such as --encoding cp1252,"
                f" or keep the bytes with --encoding {RAW}"
            ) from None
