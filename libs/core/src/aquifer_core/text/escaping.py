"""Makes any text safe to show on one line of a terminal or log."""

import shlex

__all__ = ["escaped", "escaped_lines", "one_line", "shell_arguments", "shell_word", "shortened"]


def escaped(text: str) -> str:
    r"""Writes unprintable characters as Python does (`\n`, `\x1b`, `\u202e`), and keeps all others.

    These are control and format characters, separators other than the space, and lone surrogates.
    """
    if text.isprintable():
        return text
    return "".join(
        character if character.isprintable() else ascii(character)[1:-1] for character in text
    )


def escaped_lines(text: str, indent: str = "") -> str:
    """Escapes unprintable characters but keeps line breaks, and indents all lines but the first."""
    return f"\n{indent}".join(map(escaped, text.split("\n")))


def one_line(message: str) -> str:
    """Joins a message's lines with single spaces, and escapes unprintable characters."""
    return escaped(" ".join(filter(None, message.replace("\n", " ").split(" "))))


def shortened(text: str, most: int = 300) -> str:
    """The first `most` characters, and how many were left out. The default suits input that an error quotes."""
    return text if len(text) <= most else f"{text[:most]}...[{len(text) - most} more characters]"


def shell_word(text: str) -> str:
    """Quotes an argument of a command to paste. Unprintable text takes the `$'...'` form of bash and zsh."""
    if text.isprintable():
        return shlex.quote(text)
    data = text.encode(errors="surrogateescape")
    # Printable ASCII stays as it is, except for the characters that the shell would interpret.
    plain = set(range(0x20, 0x7F)) - set(b"\\'!")
    return "$'" + "".join(chr(byte) if byte in plain else f"\\x{byte:02x}" for byte in data) + "'"


def shell_arguments(*values: object, options: str = "") -> str:
    """The end of a command to paste: quoted positional values, then `options` as given.

    If a value starts with a dash, as topic names and ids may, the values come last, after `--`.
    """
    words = [shell_word(str(value)) for value in values]
    has_dash = any(str(value).startswith("-") for value in values)
    return " ".join([options, "--", *words] if has_dash else [*words, options]).strip()
