"""Turns the bytes of a file or pipe into one record per line."""

import codecs
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, cast

RAW: Final = "raw"
UTF_8: Final = "utf-8"

_BYTE_ORDER_MARKS: Final = re.compile(b"^(?:%s)+" % codecs.BOM_UTF8)
# Text has no NUL, so a decoder puts one in place of invalid bytes, and one search finds the line of either.
_AS_NUL: Final = "aquifer.nul"
codecs.register_error(_AS_NUL, lambda error: ("\0", cast("UnicodeDecodeError", error).end))

type Line = tuple[int, bytes | None, bytes | None]
"""The line's number, the key and the value."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LineFormat:
    """How lines become records.

    Attributes:
        encoding: Python's name of a codec, or `RAW` to keep the bytes.
        key: the key of every record.
        key_separator: ends the key, with which each line starts.
        tombstones: an empty value becomes null.
    """

    encoding: str = UTF_8
    key: bytes | None = None
    key_separator: bytes | None = None
    tombstones: bool = False


class LineParser:
    """Splits input that arrives in pieces into records. It buffers no more than one line.

    Text is converted to UTF-8, with a NUL in place of invalid bytes. With the encoding `RAW`, there
    is no decoder, and the bytes are kept.

    Args:
        max_bytes: the limit for a key and a value together.

    Attributes:
        skipped: the number of blank lines that were left out because they have no key.
    """

    def __init__(self, layout: LineFormat, max_bytes: int) -> None:
        self.skipped = 0
        self._layout = layout
        self._max_bytes = max_bytes
        # The decoder of text input; None if the bytes are kept.
        self._text = (
            None
            if layout.encoding == RAW
            else codecs.getincrementaldecoder(layout.encoding)(_AS_NUL)
        )
        self._first_bytes = b""  # The input's first three bytes, which may be a byte order mark.
        self._pending = bytearray()  # The line that is not finished yet.
        self._line_number = 0  # The number of lines that have been read.
        self._line_end = b"\n"

    def feed(self, data: bytes) -> Iterator[Line]:
        """Yields the records that the next piece of input completes. An empty piece ends the input.

        Raises:
            ValueError: a line cannot be a record. The message has its number and the remedy.
        """
        final = not data
        if self._text:
            data = self._as_utf8(self._text, data)
        self._pending += data
        max_length = self._max_bytes + len(self._layout.key_separator or b"") + len(b"\r")
        if self._line_end not in data:
            if not final and len(self._pending) <= max_length:
                return  # Wait for the rest of the line.
            # The input has ended, or the line is too long. If the text has had no LF at all, its
            # lines may end with CR, as in Excel's "CSV (Macintosh)".
            if self._text and self._line_number == 0:
                self._line_end = b"\r"
        *lines, rest = self._split_pending()
        self._pending = bytearray(rest)
        # An unfinished line that is already too long is passed on, so that `_record` refuses it.
        if rest and (final or len(rest) > max_length):
            lines.append(rest)
        for number, line in enumerate(lines, start=self._line_number + 1):
            self._line_number = number
            if record := self._record(number, line.removesuffix(b"\r") if self._text else line):
                yield record

    def _split_pending(self) -> list[bytes]:
        """Returns the buffered input as lines. The last line is unfinished, and may be empty.

        Raises:
            ValueError: a line is not valid text. No line is returned then, because the earlier
                lines are wrong too if the input is really UTF-16.
        """
        lines = bytes(self._pending).split(self._line_end)
        if self._text and codecs.BOM_UTF8 in self._pending:
            # The input may be several files that were joined, each with its own byte order mark.
            lines = [_BYTE_ORDER_MARKS.sub(b"", line) for line in lines]
        if self._text and b"\0" in self._pending:  # The decoder turns invalid bytes into NUL.
            index = next(index for index, line in enumerate(lines) if b"\0" in line)
            raise self._not_text(self._line_number + index + 1)
        return lines

    def _as_utf8(self, decoder: codecs.IncrementalDecoder, data: bytes) -> bytes:
        """Decodes the next piece of input, and returns it as UTF-8.

        Raises:
            ValueError: the input's byte order mark contradicts the encoding, or a required one is
                missing.
        """
        self._first_bytes = (self._first_bytes + data[:3])[:3]
        if self._first_bytes == codecs.BOM_UTF8 and not self._layout.encoding.startswith(UTF_8):
            raise ValueError("line 1 starts with the byte order mark of UTF-8; omit --encoding")
        try:
            data = decoder.decode(data, final=not data).encode()
        except UnicodeError:
            # The codecs utf-16 and utf-32 raise it if there is no byte order mark.
            raise self._not_text(self._line_number + 1) from None
        # With nothing pending, `data` starts a line. A byte order mark there is removed at once, so
        # that it does not count towards the limit on the line's length.
        return data if self._pending else _BYTE_ORDER_MARKS.sub(b"", data)

    def _not_text(self, number: int) -> ValueError:
        return ValueError(
            f"line {number} is not {self._layout.encoding.upper()} text; save the file as UTF-8, name its"
            " encoding with --encoding (such as cp1252, utf-16, or utf-16-le if it has no byte order mark),"
            f" or keep the bytes with --encoding {RAW}"
        )

    def _record(self, number: int, line: bytes) -> Line | None:
        """Returns the record for line `number`, or None for a blank line where a key is required.

        Raises:
            ValueError: the line is too long, or lacks the key separator.
        """
        key, value, separator = self._layout.key, line, self._layout.key_separator
        if len(line) + len(key or b"") - len(separator or b"") > self._max_bytes:
            raise ValueError(
                f"line {number} is longer than the {self._max_bytes:,} bytes that fit into a record;"
                " split it, or raise the topic's max.message.bytes"
            )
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
