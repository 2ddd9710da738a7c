"""Finds backslashes that the syntax of Java's properties drops without a word."""

import re
from typing import Final

_CONTINUATION: Final = re.compile(r"(?<!\\)((?:\\\\)*)\\\n[ \t\f]*")
_PARTS: Final = re.compile(r"\s*(?:\\.|[^\s=:\\])*\s*([=:]?)(.*)", re.DOTALL)
_ESCAPED: Final = re.compile(r"\\(.)")
_JAVA_ESCAPES: Final = "tnrfu"
_PATTERN_SYNTAX: Final = ".[](){}*+?|^$/"
_PATTERN_KEYS: Final = ("read.replica.topics", "principal.mapping.rules", "allowlist.pattern")


def written_parts(source: str) -> tuple[str, str]:
    """Returns the separator and the value of a property as they are written, with continued lines joined."""
    parts = _PARTS.match(_CONTINUATION.sub(r"\1", source))
    assert parts is not None  # every part may be empty
    return parts[1], parts[2]


def drops_backslash(key: str, source: str) -> bool:
    """Whether a property loses a backslash before a letter or digit, or before an operator if `key` takes a pattern."""
    operators = _PATTERN_SYNTAX if key.endswith(_PATTERN_KEYS) else ""
    return any(
        (character.isalnum() and character not in _JAVA_ESCAPES) or character in operators
        for character in _ESCAPED.findall(written_parts(source)[1])
    )
