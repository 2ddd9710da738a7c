"""Reads the file of `--command-config`: Java's syntax, except where Java would misread a likely mistake."""

import re
from pathlib import Path
from typing import Final

from aquifer_core.config.text import decode_edited_text, find_quotes_or_comment
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.formats.log_dir.properties import iter_properties
from aquifer_core.text.backslashes import drops_backslash, written_parts
from aquifer_core.text.redaction import quotable

from aquifer_admin.kafka.java_tuning import is_unknown

# Errors name keys, so a stray line of a password or private key must not pass for one.
_DOTTED_KEY: Final = re.compile(r"[a-z][a-z0-9_-]*(\.[a-z0-9_-]+)+|acks|retries", re.I | re.ASCII)
_WORD_KEY: Final = re.compile(r"[a-z][a-z0-9_]*")
_OWN_KEY: Final = re.compile(r"[a-z][\w-]*", re.I | re.ASCII)
_MULTILINE: Final = (".certificates", ".certificate.chain", "keystore.key", ".pem", ".jaas.config")


def read_properties(file: Path) -> dict[str, str]:
    """Keys are in lower case, and values are stripped. Later lines win.

    Raises:
        InvalidConfigurationError: the file is unreadable or malformed. The message has no value of it.
    """
    found = {}
    try:
        for line, entry in iter_properties(decode_edited_text(file.read_bytes())):
            if problem := _mistake(entry.key, entry.value, entry.source):
                raise ValueError(f"line {line}: {problem}")
            found[entry.key.lower()] = entry.value.strip()
    except (OSError, ValueError) as error:
        cause = error.strerror if isinstance(error, OSError) else error
        raise InvalidConfigurationError(
            f"--command-config {quotable(str(file))}: {cause}"
        ) from None
    return found


def _mistake(key: str, value: str, source: str) -> str | None:
    separator, written = written_parts(source)
    is_dotted = _DOTTED_KEY.fullmatch(key)
    # The last line of Base64 ends with =, and so has no value.
    is_word = _WORD_KEY.fullmatch(key) or (
        _OWN_KEY.fullmatch(key) and separator == "=" and value.strip("= ")
    )
    if not ((is_dotted or is_word) if separator else (is_dotted and value)):
        return (
            r"expected key=value; if it continues the line before, end that one with \ and no space"
        )
    # The value of a skipped key does not matter, unless a backslash makes it swallow the next line.
    if is_dotted and len(source.splitlines()) == 1 and is_unknown(key.lower()):
        return None
    unescaped = re.sub(r"\\(u[0-9a-fA-F]{4}|\W)", "_", written)
    if key.lower().endswith(_MULTILINE):
        # Elsewhere, and between quotes, \n and \t are more likely parts of a Windows path or a password.
        unescaped = re.sub(r"""("[^"]*"|'[^']*')|\\[nrt]""", r"\1", unescaped)
    if "\\" in unescaped or drops_backslash(key, source) or re.search("[\ud800-\udfff]", value):
        return rf"write a backslash in the value of {key} as \\"
    if key.lower() != "sasl.jaas.config" and (found := find_quotes_or_comment(unescaped)):
        return rf"the value of {key} {found}; remove that, or put \ before the character"
    return None
