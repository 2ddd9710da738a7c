"""Reads and writes the value of `sasl.jaas.config`, as Kafka's `JaasConfig` reads it.

Errors never quote the value, which contains passwords.

Three likely mistakes that Kafka accepts are refused: typographic quotes, an unclosed quote, and a
slash that would cut an unquoted value short. Unlike in Kafka, an unquoted value may start with a
digit or contain `@`, a quoted one may span lines, and every Unicode space separates words.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

# As for Java's `StreamTokenizer`, a single slash also starts a comment.
_COMMENT: Final = r"/\*.*?(?:\*/|\Z)|(?://|(?<![\w.$@-])/)[^\r\n]*"
_QUOTED: Final = r""""(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'"""
_WORD: Final = r"(?:[\w.$@-]|[^\x00-\xa0\s\xab\xbb\u2018-\u201f])+"
_TOKEN: Final = re.compile(rf"[\x00-\x20\s]+|{_COMMENT}|({_QUOTED}|{_WORD}|[=;])", re.DOTALL)
_BARE_VALUE: Final = re.compile(r"""(?!/[/*])(?:(?!/\*)[^\s;"'\xab\xbb\u2018-\u201f])+""")
_ESCAPE: Final = re.compile(r"\\(?:(?P<octal>[0-3][0-7]{2}|[0-7]{1,2})|(?P<other>.))", re.DOTALL)
_CONTROL_CHARACTERS: Final = dict(zip("abfnrtv", "\a\b\f\n\r\t\v", strict=True))
_FLAGS: Final = ("required", "requisite", "sufficient", "optional")


class LoginModule(NamedTuple):
    """A login module's class name and its options, in order. If a name is repeated, Kafka uses the last value."""

    name: str
    options: list[tuple[str, str]]


def parse_login_module(text: str, *, lenient: bool = False) -> LoginModule:
    """Parses a value. Like Kafka's clients and brokers, it allows exactly one login module.

    `lenient` also accepts what the settings of Aquifer's clients allow: options without the
    module or the final semicolon, and punctuation in an unquoted value.

    Raises:
        ValueError: The value is invalid. The message names the place and the remedy.
    """
    tokens = _tokens(text, lenient=lenient)
    if lenient:
        _add_omitted_tokens(tokens)
    # The tokens are the module's class name, a flag such as `required`, the options, and `;`.
    if len(tokens) < 2 or _unquote(tokens[1]).lower() not in _FLAGS:
        raise ValueError("it must start with the class of a login module, followed by `required`")
    if tokens[-1] != ";" or tokens.count(";") > 1:
        raise ValueError(
            "it must have one login module and one semicolon, at its end; to continue a line, "
            "make a backslash its last character"
        )
    # Each option is three tokens: its name, `=` and its value.
    options = []
    for number, start in enumerate(range(2, len(tokens) - 1, 3), start=1):
        if tokens[start + 1] != "=" or tokens[start + 2] in ("=", ";"):
            raise ValueError(f'option {number} must have the form name="value"')
        options.append((_unquote(tokens[start]), _unquote(tokens[start + 2])))
    return LoginModule(_unquote(tokens[0]), options)


def format_login_module(name: str, options: Mapping[str, str]) -> str:
    """The value for one required login module."""
    escapes = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n", "\r": r"\r"})
    pairs = (f' {option}="{value.translate(escapes)}"' for option, value in options.items())
    return f"{name} required{''.join(pairs)};"


def _add_omitted_tokens(tokens: list[str]) -> None:
    """Adds the module's name, its flag and the final semicolon, if the tokens lack them."""
    if "=" in tokens:
        tokens_before_options = tokens.index("=") - 1
        if tokens_before_options == 0:
            tokens[:0] = ['""', "required"]  # The module gets an empty name.
        elif tokens_before_options == 1:
            tokens.insert(1, "required")
    if ";" not in tokens:
        tokens.append(";")


def _tokens(text: str, *, lenient: bool) -> list[str]:
    """Splits a value into words, quoted strings, `=` and `;`, dropping spaces and comments.

    With `lenient`, an unquoted value after `=` may contain punctuation, and is returned quoted.
    """
    tokens: list[str] = []
    position = 0
    while position < len(text):
        may_be_bare_value = lenient and tokens[-1:] == ["="]
        bare = _BARE_VALUE.match(text, position) if may_be_bare_value else None
        if bare:
            # Backslashes are doubled, so that `_unquote` returns the value as it was written.
            tokens.append(f'"{bare[0]}"'.replace("\\", "\\\\"))
            position = bare.end()
            continue
        match = _TOKEN.match(text, position)
        if match is None:
            raise ValueError(
                f"character {position + 1} is unexpected; put each value in straight double quotes"
            )
        if match[1]:  # Spaces and comments leave this group empty.
            tokens.append(match[1])
        position = match.end()
    return tokens


def _unquote(token: str) -> str:
    def unescape(match: re.Match[str]) -> str:
        octal, other = match.group("octal", "other")
        return chr(int(octal, 8)) if octal else _CONTROL_CHARACTERS.get(other, other)

    return _ESCAPE.sub(unescape, token[1:-1]) if token[0] in "\"'" else token
