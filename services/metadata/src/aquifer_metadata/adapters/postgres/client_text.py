"""A text column for strings from Kafka clients, which may contain NUL."""

from typing import Final

from sqlalchemy import Dialect, Text, TypeDecorator

_MARKER: Final = "\x01aquifer-hex:"


class ClientText(TypeDecorator[str]):
    """Stores a string with NUL, which PostgreSQL rejects, in hex after a marker; others unchanged."""

    impl = Text
    cache_ok = True

    def process_bind_param(self, value: str | None, dialect: Dialect) -> str | None:
        """Encodes a value for storage."""
        return value and to_stored_text(value)

    def process_result_value(self, value: str | None, dialect: Dialect) -> str | None:
        return value and from_stored_text(value)


def to_stored_text(value: str) -> str:
    """Encodes a value of a `ClientText` column."""
    return _MARKER + value.encode().hex() if "\0" in value or value.startswith(_MARKER) else value


def from_stored_text(value: str) -> str:
    """Decodes a value of a `ClientText` column."""
    if value.startswith(_MARKER):
        return bytes.fromhex(value.removeprefix(_MARKER)).decode()
    return value
