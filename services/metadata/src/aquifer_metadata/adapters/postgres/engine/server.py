"""Checks the version and encoding of the PostgreSQL server."""

from dataclasses import dataclass
from typing import Final

from aquifer_core.errors import InvalidConfigurationError
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

OLDEST_SUPPORTED: Final = 15
_OLDEST_USABLE: Final = 13
"""Retention needs `FETCH FIRST ... WITH TIES`."""
_STORES_ANY_TEXT: Final = frozenset({"UTF8", "SQL_ASCII"})
_SERVER: Final = text(
    "SELECT current_setting('server_version_num')::int / 10000, current_setting('server_encoding')"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Server:
    """A server's major version, and the encoding of the service's database."""

    version: int
    encoding: str

    def check(self) -> None:
        """Raises `InvalidConfigurationError` if the service's statements cannot run on it."""
        if self.version < _OLDEST_USABLE:
            raise InvalidConfigurationError(
                f"PostgreSQL {self.version} is too old; upgrade it to {OLDEST_SUPPORTED} or newer",
                metadata={"key": "dsn"},
            )

    def warnings(self) -> list[str]:
        """Returns a warning, with its remedy, for each unsupported property of the server."""
        warnings = []
        if self.version < OLDEST_SUPPORTED:
            warnings.append(
                f"PostgreSQL {self.version} is not supported; upgrade it to {OLDEST_SUPPORTED} or newer"
            )
        if self.encoding not in _STORES_ANY_TEXT:
            warnings.append(
                f"the database's encoding is {self.encoding}, so group ids and other texts with"
                " characters outside it are refused; copy it to a database with ENCODING 'UTF8'"
            )
        return warnings


async def describe_server(connection: AsyncConnection) -> Server:
    """Reads the server's version and encoding. This also works through a pooler."""
    version, encoding = (await connection.execute(_SERVER)).one()
    return Server(version=version, encoding=encoding)
