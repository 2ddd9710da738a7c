"""Converts text files from UTF-16 and UTF-32, with or without a byte order mark."""

import codecs
import re
from typing import Final

__all__ = ["Utf8Stream", "as_utf8"]

# UTF-32 comes first: its little-endian mark starts with that of UTF-16.
_WIDE: Final = ("utf-32-le", "utf-32-be", "utf-16-le", "utf-16-be")
_LONGEST_MARK: Final = 4
_SAMPLE_BYTES: Final = 65_536
_NARROW_START: Final = re.compile(rb"[\t\r\n -~]{5}")
_NARROW_END: Final = re.compile(rb"[ -~]{3}\r?\n\Z")
_REMEDY: Final = "save the file as UTF-8 text"


def as_utf8(data: bytes) -> bytes:
    """Returns UTF-16 and UTF-32 as UTF-8, and anything else unchanged, without a leading byte order mark.

    Raises:
        ValueError: The data is damaged, or mixes encodings. The message quotes none of it.
    """
    return Utf8Stream().feed(data, final=True)


class Utf8Stream:
    """`as_utf8` for data that arrives in pieces. The first piece decides the encoding.

    Args:
        unmarked: the encoding of data without a byte order mark; None guesses.
    """

    def __init__(self, unmarked: str | None = None) -> None:
        self._encoding = unmarked
        self._start: bytes | None = b""
        self._decoder: codecs.IncrementalDecoder | None = None
        self._lines = 0
        self._end = b""

    def feed(self, data: bytes, *, final: bool = False) -> bytes:
        """Converts the next piece, and keeps back an incomplete character.

        Raises:
            ValueError: as `as_utf8`.
        """
        if self._start is not None:
            self._start += data
            if len(self._start) < _LONGEST_MARK and not (final or data.endswith(b"\n")):
                return b""
            data, self._start = self._begin(self._start), None
        if self._decoder is None:
            return data
        text = self._decode(self._decoder, data, final=final)
        self._lines += text.count(b"\n")
        self._end = (self._end + data[-5:])[-5:]
        # A shell has appended to a file from PowerShell; pairs of its bytes read as Chinese.
        if final and self._encoding == "utf-16-le" and _NARROW_END.search(self._end):
            line = self._lines + 1
            raise ValueError(f"line {line} looks like UTF-8, and the rest like UTF-16; {_REMEDY}")
        return text

    def _begin(self, data: bytes) -> bytes:
        """Chooses the decoder, and returns the data without its mark."""
        for encoding in _WIDE:
            if data.startswith(mark := "\ufeff".encode(encoding)):
                self._encoding, data = encoding, data[len(mark) :]
                break
        else:
            if data.startswith(codecs.BOM_UTF8):
                self._encoding, data = None, data[len(codecs.BOM_UTF8) :]
            if self._encoding is None:
                self._encoding = _guess(data[:_SAMPLE_BYTES])
                if self._encoding and _NARROW_START.match(data):
                    raise ValueError(
                        f"line 1 looks like UTF-8, and the rest like {_name(self._encoding)}; {_REMEDY}"
                    )
            elif self._encoding in ("utf-16", "utf-32"):
                # Python's decoders refuse data without a mark.
                self._encoding = _with_byte_order(self._encoding, data[:_SAMPLE_BYTES])
        if self._encoding not in (None, "utf-8"):
            self._decoder = codecs.getincrementaldecoder(self._encoding)()
        return data

    def _decode(self, decoder: codecs.IncrementalDecoder, data: bytes, *, final: bool) -> bytes:
        encoding = str(self._encoding)
        try:
            return decoder.decode(data, final).encode()
        except UnicodeError as error:
            line = self._lines + 1
            if isinstance(error, UnicodeDecodeError):
                line += error.object[: error.start].decode(encoding, "replace").count("\n")
            raise ValueError(f"line {line} is not valid {_name(encoding)}; {_REMEDY}") from None


def _guess(sample: bytes) -> str | None:
    """The wide encoding in which the sample has lines, or is mostly ASCII."""
    if b"\0" not in sample:
        return None
    # Without its NULs, wide text in another script is not readable as UTF-8.
    narrow = sample.translate(None, b"\0\t\r\n").decode(errors="surrogateescape")
    scores = {}
    for encoding in _WIDE:
        text = sample.decode(encoding, errors="replace")
        lines, plain = text.count("\n"), len(text.encode("ascii", errors="ignore"))
        if not lines and sample.endswith(b"\n"):
            continue  # a narrow line with a NUL in it
        if "\0" not in text and (2 * plain >= len(text) or (lines and not narrow.isprintable())):
            scores[encoding] = (lines, plain)
    return max(scores, key=scores.__getitem__, default=None)


def _with_byte_order(encoding: str, sample: bytes) -> str:
    """The order in which the sample has more lines, then more ASCII; little-endian if they are equal."""

    def score(ordered: str) -> tuple[int, int]:
        text = sample.decode(ordered, errors="replace")
        return text.count("\n"), len(text.encode("ascii", errors="ignore"))

    return max(f"{encoding}-le", f"{encoding}-be", key=score)


def _name(encoding: str) -> str:
    return (encoding[:6] if encoding in _WIDE else encoding).upper()
