"""Converts text files from UTF-16 and UTF-32, with or without a byte order mark."""

import codecs
import re
from typing import Final

__all__ = ["as_utf8"]

# UTF-32 comes first: its little-endian mark starts with that of UTF-16.
_WIDE: Final = ("utf-32-le", "utf-32-be", "utf-16-le", "utf-16-be")
_SAMPLE_BYTES: Final = 65_536
_NARROW_START: Final = re.compile(rb"[\t\r\n -~]{5}")
_NARROW_END: Final = re.compile(rb"[ -~]{3}\r?\n\Z")
_REMEDY: Final = "save the file as UTF-8 text"


def as_utf8(data: bytes) -> bytes:
    """Returns UTF-16 and UTF-32 as UTF-8, and anything else unchanged, without a leading byte order mark.

    Raises:
        ValueError: The data is damaged, or mixes encodings. The message quotes none of it.
    """
    for encoding in _WIDE:
        if data.startswith(mark := "\ufeff".encode(encoding)):
            return _convert(data[len(mark) :], encoding)
    data = data.removeprefix(codecs.BOM_UTF8)
    unmarked = _guess(data[:_SAMPLE_BYTES])
    if unmarked is None:
        return data
    if _NARROW_START.match(data):
        raise ValueError(f"line 1 looks like UTF-8, and the rest like {_name(unmarked)}; {_REMEDY}")
    return _convert(data, unmarked)


def _convert(data: bytes, encoding: str) -> bytes:
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        line = data[: error.start].decode(encoding).count("\n") + 1
        raise ValueError(f"line {line} is not valid {_name(encoding)}; {_REMEDY}") from None
    # A shell has appended to a file from PowerShell; pairs of its bytes read as Chinese.
    if encoding == "utf-16-le" and _NARROW_END.search(data[-5:]):
        line = text.count("\n") + 1
        raise ValueError(f"line {line} looks like UTF-8, and the rest like UTF-16; {_REMEDY}")
    return text.encode()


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
        if "\0" not in text and (2 * plain >= len(text) or (lines and not narrow.isprintable())):
            scores[encoding] = (lines, plain)
    return max(scores, key=scores.__getitem__, default=None)


def _name(encoding: str) -> str:
    return encoding[:6].upper()
