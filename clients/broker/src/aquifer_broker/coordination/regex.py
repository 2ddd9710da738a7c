"""Compiles the regular expressions that clients send, within limits."""

import functools
from typing import Any, Final

from aquifer_core.bounds.coordination import REGEX_EXPANSIONS, REGEX_LENGTH, REGEX_PROGRAM
from aquifer_core.text.patterns import compile_pattern
from kio.schema.errors import ErrorCode

from aquifer_broker.coordination.limits import GroupError, check

_INVALID: Final = ErrorCode.invalid_regular_expression


def checked_regex(regex: str) -> Any:
    """Compiles a new regex. Raises `GroupError` if it is invalid or past a limit."""
    check(REGEX_LENGTH, len(regex), _INVALID)
    # RE2 expands these before it applies its memory limit.
    check(REGEX_EXPANSIONS, sum(map(regex.count, ("{", r"\p", r"\P"))), _INVALID)
    compiled = compiled_regex(regex)
    check(REGEX_PROGRAM, compiled.programsize, _INVALID)
    return compiled


@functools.lru_cache(maxsize=32)
def compiled_regex(regex: str) -> Any:
    """Compiles a regex with RE2, which the protocol prescribes.

    Matching takes time in proportion to the compiled size.
    """
    try:
        return compile_pattern(regex)
    except ValueError:
        raise GroupError(
            _INVALID, "the regex is not a valid RE2 expression, or compiles to over 1 MiB"
        ) from None
