"""Supplies a fresh password for each new connection, so that the login can rotate while the service runs."""

import asyncio
import os
from abc import ABC, abstractmethod
from collections.abc import Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

import psycopg
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.auth.tokens import read_credentials_text

from aquifer_metadata.adapters.postgres.engine.error_text import NO_PASSWORD

_DEFAULT_PORT: Final = 5432


class Login(ABC):
    """A source of passwords."""

    async def password(self, attempt: Mapping[str, Any], timeout_s: float) -> str:
        """Returns the password for one connection attempt, whose libpq parameters are `attempt`.

        Raises:
            psycopg.OperationalError: The source has no password, or did not supply it within the
                time-out.
        """
        try:
            async with asyncio.timeout(timeout_s):
                return await asyncio.to_thread(self._obtain, attempt)
        except InvalidConfigurationError as error:
            raise psycopg.OperationalError(f"{NO_PASSWORD}: {error.message}") from None
        except TimeoutError:
            raise psycopg.OperationalError(f"{NO_PASSWORD} within {timeout_s:g} s") from None

    @abstractmethod
    def _obtain(self, attempt: Mapping[str, Any]) -> str:
        """Returns the password, and may block. Raises `InvalidConfigurationError` with the remedy."""


class PasswordFile(Login):
    """A file whose only line is the password."""

    def __init__(self, path: Path) -> None:
        """Raises `InvalidConfigurationError` unless the file holds a password now."""
        self._path = path
        self._obtain({})

    def _obtain(self, attempt: Mapping[str, Any]) -> str:
        password = read_credentials_text(self._path).rstrip("\n")
        if not password or "\n" in password:
            raise InvalidConfigurationError(
                f"{self._path} is empty or has several lines; it must hold only the database's password"
            )
        return password


class RdsIamTokens(Login):
    """Tokens for the IAM authentication of Amazon RDS and Aurora, signed locally with the
    credentials that the AWS SDK finds.
    """

    def __init__(self, region: str, parameters: Mapping[str, Any]) -> None:
        """Raises `InvalidConfigurationError` if botocore is missing, or the DSN lacks what a token names."""
        if find_spec("botocore") is None:
            raise InvalidConfigurationError(
                "rds_iam_region needs botocore; install aquifer-metadata[rds]"
            )
        if not (_given(parameters, "host") and _given(parameters, "user")):
            raise InvalidConfigurationError(
                "rds_iam_region is set, but the DSN lacks the host or the user for which tokens are signed; add both"
            )
        self._region = region
        self._client: Any = None

    def _obtain(self, attempt: Mapping[str, Any]) -> str:
        """Signs a token for the host, port and user of a connection attempt."""
        import botocore.session  # noqa: PLC0415 - an optional extra
        from botocore.exceptions import BotoCoreError, ClientError  # noqa: PLC0415

        try:
            # A client refreshes its credentials, but one that was made without any never finds them.
            # So a client is kept only after it has signed a token.
            client = self._client or botocore.session.Session().create_client("rds", self._region)
            token: str = client.generate_db_auth_token(
                DBHostname=_given(attempt, "host"),
                Port=int(_given(attempt, "port") or _DEFAULT_PORT),
                DBUsername=_given(attempt, "user"),
            )
        except (BotoCoreError, ClientError) as error:
            raise InvalidConfigurationError(
                f"no RDS token can be signed: {error}; give the service AWS credentials that allow rds-db:connect"
            ) from None
        self._client = client
        return token


def choose_login(
    parameters: Mapping[str, Any], password_file: Path | None, rds_iam_region: str | None
) -> Login | None:
    """Returns the configured source of passwords; None leaves them to libpq.

    Raises:
        InvalidConfigurationError: Several sources are configured, or the only one is unusable.
    """
    sources = {
        "a password in the DSN or PGPASSWORD": _given(parameters, "password"),
        "password_file": password_file,
        "rds_iam_region": rds_iam_region,
    }
    if len(given := [name for name, value in sources.items() if value]) > 1:
        raise InvalidConfigurationError(
            f"the database's login is set by {' and by '.join(given)}; keep only one"
        )
    if password_file is not None:
        return PasswordFile(password_file)
    return None if rds_iam_region is None else RdsIamTokens(rds_iam_region, parameters)


def _given(parameters: Mapping[str, Any], name: str) -> str:
    return parameters.get(name) or os.environ.get(f"PG{name.upper()}", "")
