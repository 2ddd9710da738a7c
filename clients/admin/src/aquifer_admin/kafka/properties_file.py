"""Reads the Java properties file of `--command-config`.

A file either has the same meaning as for Kafka's tools, or is refused.
"""

import re
from pathlib import Path
from typing import Final

from aquifer_core.config.property_mistakes import find_value_mistake
from aquifer_core.config.text import decode_edited_text
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.formats.log_dir.properties import KeyValue, iter_properties
from aquifer_core.text.redaction import quotable

from aquifer_admin.kafka.java_tuning import is_unknown

# Errors name keys, so a stray line of a password or private key must not pass for one.
_DOTTED_KEY: Final = re.compile(r"[a-z][a-z0-9_-]*(\.[a-z0-9_-]+)+|acks|retries", re.I | re.ASCII)
_WORD_KEY: Final = re.compile(r"[a-z][a-z0-9_]*")
_OWN_KEY: Final = re.compile(r"[a-z][\w-]*", re.I | re.ASCII)


def read_properties(file: Path) -> dict[str, str]:
    """Returns a file's properties, with keys in lower case and values stripped. Later lines win.

    Raises:
        InvalidConfigurationError: the file is unreadable or malformed. The message quotes no value,
            since that could be a secret.
    """
    found = {}
    try:
        for line, entry in iter_properties(decode_edited_text(file.read_bytes())):
            if problem := _mistake(entry):
                raise ValueError(f"line {line}: {problem}")
            found[entry.key.lower()] = entry.value.strip()
    except (OSError, ValueError) as error:
        cause = error.strerror if isinstance(error, OSError) else error
        raise InvalidConfigurationError(
            f"--command-config {quotable(str(file))}: {cause}"
        ) from None
    return found


def _mistake(entry: KeyValue) -> str | None:
    """Returns what is wrong with an entry, or None if nothing is.

    Java reads any line as a property, even a stray line of a password or a private key. Such a line
    is refused here, and the message does not quote it.
    """
    key, value = entry.key, entry.value
    is_dotted = _DOTTED_KEY.fullmatch(key)
    # A key without dots is plausible if it is a word in lower case. Any other word also needs a
    # value, because the last line of Base64 text, such as `Zm9vYg==`, looks like a key without one.
    is_word = _WORD_KEY.fullmatch(key) or (_OWN_KEY.fullmatch(key) and value.strip("= "))
    has_separator = entry.source.lstrip().removeprefix(key).lstrip().startswith(("=", ":"))
    # Java also accepts `key value`, without `=` or `:`. Here that form needs a dotted key.
    is_property = (is_dotted or is_word) if has_separator else (is_dotted and value)
    if not is_property:
        return (
            r"expected key=value; if it continues the line before, end that one with \ and no space"
        )
    # An unknown key is skipped, so its value does not matter, unless a backslash makes the value
    # swallow the next line.
    if is_dotted and len(entry.source.splitlines()) == 1 and is_unknown(key.lower()):
        return None
    return find_value_mistake(key, entry)
