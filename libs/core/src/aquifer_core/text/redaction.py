"""Hides secrets that a mistake has put into a setting which errors otherwise quote."""

import re
from typing import Final

from aquifer_core.bounds.text import QUOTED_SETTING
from aquifer_core.text.escaping import shortened

__all__ = ["HIDDEN", "quotable", "shortened_without_url_passwords", "without_url_passwords"]

HIDDEN: Final = "[hidden]"

# Up to the last `@`, because a password that is not percent-encoded may contain any character.
_SHORT_PASSWORD: Final = r"\S{0,256}"
# A token may be of any length. That of Amazon RDS has one colon, and allowing no more keeps the
# search linear.
_TOKEN: Final = r'(?:[^\s:@"]*+:)?[^\s:@"]*+'
_URL_PASSWORD: Final = re.compile(rf"(://[^\s/@:]{{0,256}}:)(?:{_SHORT_PASSWORD}|{_TOKEN})@")
_ADDRESS_PASSWORD: Final = re.compile(r"^([^\s/@:]+:)(?!//)\S*@(?=[\w.-]+:\d)")
_BEFORE_SECRET: Final = re.compile(
    r"(password|secret[\w.]{0,32}|jaas\.config|dsn)\s*=|-----BEGIN", re.IGNORECASE
)
_KEY_OR_TOKEN: Final = re.compile(
    r"(?=.*\d)(?=.*[A-Za-z])([\w+-][\w+/-]{31,}|[\w+/-]{22,}==?|eyJ[\w.-]{32,})", re.ASCII
)


def without_url_passwords(text: str) -> str:
    """Hides the password of every `scheme://user:password@host` in a text."""
    return _URL_PASSWORD.sub(rf"\1{HIDDEN}@", text) if "@" in text else text


def shortened_without_url_passwords(text: str, most: int) -> str:
    """Shortens a text to about `most` characters, and hides the URL passwords in what is kept.

    Only the kept part is searched, so a long text costs no more than a short one.
    """
    if len(text) <= most:
        return without_url_passwords(text)
    # The cut may fall inside a password. The added `@` stands for the one that was cut off.
    kept = without_url_passwords(f"{text[:most]}@").removesuffix("@")
    note = shortened(text, most)[most:]
    return kept + note


def quotable(value: str) -> str:
    """Returns a setting's value in a form that is safe to quote in an error.

    The setting is not meant to be secret, but a mistake may have put a secret into it. Three kinds
    of secret are hidden: a key or token in place of its file's path, a secret setting that was
    joined to the same line, and the password in a URL or address. A long value is cut.
    """
    text = _ADDRESS_PASSWORD.sub(rf"\1{HIDDEN}@", without_url_passwords(value))
    # More text is searched than is quoted, because a secret may extend past the final cut.
    text = text[: 2 * QUOTED_SETTING.most]
    if _KEY_OR_TOKEN.fullmatch(text.strip()):
        return HIDDEN
    if found := _BEFORE_SECRET.search(text):
        text = text[: found.end()] + HIDDEN
    return text if len(text) <= QUOTED_SETTING.most else f"{text[: QUOTED_SETTING.most]}..."
