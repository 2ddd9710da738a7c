"""Finds values in a properties file that Java accepts silently, but not as their author meant them.

This module only detects mistakes. The `javaproperties` library alone decides what a line means, so
a file that passes the checks means the same here as it does to Kafka.
"""

import re
from typing import Final

from javaproperties import KeyValue

from aquifer_core.config.text import find_quotes_or_comment

_ESCAPE: Final = re.compile(r"\\(\n[ \t\f]*|.)")
_KEY: Final = re.compile(r"\s*[^\s=:]*\s*[=:]?")
_PATH_KEYS: Final = (".location", ".dir", ".dirs", ".file")
_PATTERN_KEYS: Final = ("read.replica.topics", "principal.mapping.rules", "allowlist.pattern")


def _loses_backslash(key: str, source: str) -> bool:
    r"""Whether an entry has a backslash that its author meant literally, but that parsing removes.

    `source` is the entry's text in the file. A backslash counts as meant literally if it precedes:

    - a letter or digit that begins no Java escape, as in `\d`;
    - in a path, any letter but `u`, as in `C:\temp`;
    - in a regular expression, an operator, as in `\.`.
    """
    # The letters that are accepted after a backslash, as in `\t` and `\u00e9`.
    escapes = "u" if key.endswith(_PATH_KEYS) else "tnrfu"
    operators = ".[](){}*+?|^$/" if key.endswith(_PATTERN_KEYS) else ""
    return any(
        (character.isalnum() and character not in escapes) or character in operators
        for character in _ESCAPE.findall(source)
    )


def find_value_mistake(key: str, entry: KeyValue) -> str | None:
    """Returns a description of a mistake in an entry's value, or None if there is no mistake.

    A mistake is a backslash that parsing would drop, or quotes or a comment that would become part
    of the value. The description never includes the value.

    `key` is the property that receives the value. It differs from `entry.key` if the entry is in a
    config provider's file.
    """
    # A lone surrogate in the parsed value comes from text that only looked like a Unicode escape.
    if _loses_backslash(key.lower(), entry.source) or re.search("[\ud800-\udfff]", entry.value):
        return rf"the value of {entry.key} would lose a backslash; write it as \\"
    # Join continued lines, and replace each escaped character with `_`, because an escaped quote
    # or `#` is deliberate.
    written = _ESCAPE.sub(lambda escape: "" if "\n" in escape[1] else "_", entry.source)
    written_value = _KEY.sub("", written, count=1)
    mistake = find_quotes_or_comment(written_value)
    # JAAS values are exempt, because their syntax has quotes and comments of its own.
    if mistake and not key.lower().endswith("sasl.jaas.config"):
        return (
            f"the value of {entry.key} {mistake}, which would become part of it; remove the quotes or"
            " comment, or put a backslash before a character that belongs to the value"
        )
    return None
