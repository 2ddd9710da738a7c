"""Regular expressions from users.

RE2 matches in time proportional to the text, so none of them can hold up a process.
"""

import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

_TOKEN: Final = re.compile(r"\\.|\[\^?\]?(?:\\.|[^\]\\])*\]|.", re.DOTALL)
_GROUP: Final = re.compile(r"\^?\((?:\?:)?([^()]*)\)\$?")
# People rarely escape the dots of a name.
_LITERAL: Final = re.compile(r"\^?((?:(?:[\w.-]|\\[._-])(?![*+?{]))*)")


class Alternative(NamedTuple):
    """A part of a pattern between bars.

    Attributes:
        start: The plain text that it begins with.
        is_name: It has nothing else.
    """

    start: str
    is_name: bool


def compile_pattern(pattern: str) -> Any:
    """Compiles a pattern to at most 1 MiB. Raises `ValueError` with RE2's reason if that fails."""
    import re2  # noqa: PLC0415 - most processes never need the native library

    options = re2.Options()
    options.log_errors = False
    options.max_mem = 1 << 20
    # With captures, memory grows with the square of the number of groups.
    options.never_capture = True
    try:
        compiled = re2.compile(pattern, options)
    except re2.error as error:
        [reason] = error.args
        raise ValueError(
            reason.decode(errors="replace") if isinstance(reason, bytes) else reason
        ) from None
    re2.purge()  # Its own cache would keep 128 programs.
    return compiled


def alternatives(pattern: str) -> Iterator[Alternative]:
    """Splits a valid pattern at each `|` outside parentheses, and describes each alternative.

    For example, `orders|logs-.*` gives the plain name `orders`, and then an alternative that is
    more than a name. Parentheses around the whole pattern are removed first, if it has no others.
    """
    if group := _GROUP.fullmatch(pattern):
        pattern = group[1]
    depth, text = 0, ""
    # The added bar ends the last alternative.
    for token in (*_TOKEN.findall(pattern), "|"):
        if token == "(":
            depth += 1
        elif token == ")":
            depth -= 1
        if token != "|" or depth:
            text += token
        elif literal := _LITERAL.match(text):
            # The alternative is complete. `_LITERAL` always matches its leading plain text.
            start, rest = literal[1].replace("\\", ""), text[literal.end() :]
            yield Alternative(start, is_name=rest in ("", "$"))
            text = ""
