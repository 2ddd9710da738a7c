"""Decoding of text files that people edit, whichever editor saved them."""

import codecs
import json
import re
from typing import Any, Final

from aquifer_core.text.encoding import as_utf8

__all__ = ["decode_edited_text", "find_quotes_or_comment", "parse_edited_json"]

_QUOTES: Final = "\"'\u2018\u2019\u201c\u201d\u201e"
_TRAILING_COMMENT: Final = re.compile(r"\s(#|;\s*\S|//\s)")


def decode_edited_text(data: bytes) -> str:
    """Returns the text with LF line endings and without byte order marks.

    Reads UTF-8, UTF-16 and UTF-32. A line that is not valid UTF-8 is read as Latin-1, the encoding
    of `java.util.Properties`.

    Raises:
        ValueError: The data is not text.
    """
    data = as_utf8(data)
    lines = []
    for number, marked in enumerate(data.removesuffix(b"\x1a").splitlines(), start=1):
        # Concatenated files have byte order marks on later lines too.
        line = marked.replace(codecs.BOM_UTF8, b"")
        if b"\0" in line:
            raise ValueError(f"line {number}: NUL character; save the file as UTF-8 text")
        try:
            lines.append(line.decode())
        except UnicodeDecodeError:
            lines.append(line.decode("latin-1"))
    return "".join(f"{line}\n" for line in lines)


def find_quotes_or_comment(value: str) -> str | None:
    """Describes quotes or a comment that would become part of a value, without repeating the value."""
    if _TRAILING_COMMENT.search(value):
        return "is followed by a comment"
    value = value.strip()
    if len(value) > 1 and value[0] in _QUOTES and value[-1] in _QUOTES:
        return "is in quotes"
    return None


def parse_edited_json(data: bytes) -> Any:
    """Parses JSON in any encoding that `decode_edited_text` reads.

    Raises:
        ValueError: The syntax is invalid (names the line), or a key has two values (names the key).
    """
    try:
        return json.loads(decode_edited_text(data), object_pairs_hook=_unique_keys)
    except json.JSONDecodeError as error:
        raise ValueError(
            f"line {error.lineno}: invalid JSON ({error.msg}); use double quotes, and no comments or trailing commas"
        ) from None
    except RecursionError:
        raise ValueError("JSON is nested too deeply") from None


def _unique_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for key, value in pairs:
        if found.setdefault(key, value) is not value and found[key] != value:
            raise ValueError(f"key {key!r} appears twice with different values; keep one")
    return found
