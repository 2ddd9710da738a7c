"""Reads the text files that people edit. They are UTF-8, with or without a byte order mark."""

import json
import re
from typing import Any, Final

__all__ = ["NotUtf8Error", "decode_edited_text", "find_quotes_or_comment", "parse_edited_json"]

_QUOTES: Final = "\"'\u2018\u2019\u201c\u201d\u201e"
_TRAILING_COMMENT: Final = re.compile(r"\s(#|;\s*\S|//\s)")
_LINE_END: Final = re.compile(r"\r\n?")
# The surrogates stand for invalid bytes. UTF-16 without a byte order mark is valid UTF-8, but has NULs.
_NOT_TEXT: Final = re.compile("[\0\udc80-\udcff]")


class NotUtf8Error(ValueError):
    """A file is not UTF-8 text. The message has the line and the remedy, and the caller adds the file's name."""


def decode_edited_text(data: bytes) -> str:
    """Decodes a file's content as UTF-8, and converts its line endings to LF.

    Concatenating files on Windows can leave byte order marks in the middle and a Ctrl-Z at the end.
    Both are removed.

    Raises:
        NotUtf8Error: The data is not UTF-8, or contains a NUL. The message quotes none of the data.
    """
    text = _LINE_END.sub("\n", data.decode("utf-8-sig", "surrogateescape"))
    if found := _NOT_TEXT.search(text):
        line = text.count("\n", 0, found.start()) + 1
        raise NotUtf8Error(f"line {line} is not UTF-8 text; save the file as UTF-8")
    return text.replace("\ufeff", "").removesuffix("\x1a")


def find_quotes_or_comment(value: str) -> str | None:
    """Describes quotes or a comment that would become part of a value, without repeating the value."""
    if _TRAILING_COMMENT.search(value):
        return "is followed by a comment"
    value = value.strip()
    if len(value) > 1 and value[0] in _QUOTES and value[-1] in _QUOTES:
        return "is in quotes"
    return None


def parse_edited_json(data: bytes) -> Any:
    """Parses a JSON file, which `decode_edited_text` decodes.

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
