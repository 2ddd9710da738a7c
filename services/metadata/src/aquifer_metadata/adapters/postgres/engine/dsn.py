"""Parses a DSN into libpq connection parameters."""

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from itertools import zip_longest
from typing import Any, Final

import psycopg
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.auth.exposure import is_loopback
from aquifer_rpc.process.silent_peers import PROBE_INTERVAL_S, PROBES, SILENCE_MS
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from sqlalchemy import URL, make_url
from sqlalchemy.exc import ArgumentError

_DRIVER: Final = "postgresql+psycopg"
_FOR_THE_PRIMARY: Final = ("any", "primary", "read-write")
_KEEPALIVE: Final = {
    "keepalives_idle": PROBE_INTERVAL_S,
    "keepalives_interval": PROBE_INTERVAL_S,
    "keepalives_count": PROBES,
    "tcp_user_timeout": SILENCE_MS,
}


def connection_parameters(dsn: str, connect_timeout_s: int) -> dict[str, Any]:
    """Returns the DSN's parameters, plus defaults for those that neither it nor a `PG*` variable sets.

    A server beyond loopback must use TLS unless an `sslmode` is named. libpq's own default,
    `prefer`, would silently connect without TLS.

    Raises:
        InvalidConfigurationError: the DSN is malformed. The message never quotes it.
    """
    given = _parse(dsn.strip())
    if (wanted := given.get("target_session_attrs", "any")) not in _FOR_THE_PRIMARY:
        raise InvalidConfigurationError(
            f"the database DSN has target_session_attrs={wanted}, but the service uses only the primary; remove it",
            metadata={"key": "dsn"},
        )
    defaults: dict[str, Any] = {
        "connect_timeout": connect_timeout_s,
        "fallback_application_name": "aquifer-metadata",
    }
    if "service" not in given:  # the keepalive defaults would override the service file
        defaults |= _KEEPALIVE
    # Values that libpq finds itself, as in the environment, win over these defaults.
    for option in psycopg.pq.Conninfo.get_defaults():
        if option.val and option.keyword.decode() in defaults:
            defaults[option.keyword.decode()] = option.val.decode()
    if _needs_tls(given):
        # `verify-full` needs a CA that no default can know: most managed services and operators sign with their own.
        defaults["sslmode"] = "require"
    # psycopg writes JSON as UTF-8 whatever the encoding, and returns bytes for SQL_ASCII.
    return defaults | given | {"client_encoding": "UTF8"}


def engine_url(parameters: Mapping[str, Any]) -> URL:
    """Returns the URL that labels an engine in telemetry; `parameters` override it when connecting."""
    port = parameters.get("port", "").partition(",")[0].strip()
    return URL.create(
        _DRIVER,
        host=parameters.get("host", "").partition(",")[0] or None,
        port=int(port) if port else None,
        database=parameters.get("dbname"),
    )


def _needs_tls(given: Mapping[str, Any]) -> bool:
    """Whether to require TLS: nothing has chosen an `sslmode`, and some server is not local."""
    if "sslmode" in given or os.environ.get("PGSSLMODE"):
        return False
    options = _effective_options(given)
    if options.get("sslmode", "prefer") != "prefer":
        return False
    hosts, addresses = (options.get(key, "").split(",") for key in ("host", "hostaddr"))
    servers = (address or host for host, address in zip_longest(hosts, addresses, fillvalue=""))
    # A Unix socket is local. Its name starts with "/" or "@", and no host means the default one.
    return not all(server[:1] in ("", "/", "@") or is_loopback(server) for server in servers)


def _effective_options(given: Mapping[str, Any]) -> dict[str, str]:
    """Returns the options after libpq has added those of the service file and the environment.

    libpq resolves them only for a connection, so one is started. An invalid `channel_binding` makes
    it fail before libpq resolves or contacts a host.
    """
    conninfo = make_conninfo(**{**given, "channel_binding": "invalid"})
    connection = psycopg.pq.PGconn.connect_start(conninfo.encode())
    try:
        return {
            option.keyword.decode(): os.fsdecode(option.val)
            for option in connection.info
            if option.val
        }
    finally:
        connection.finish()


def _parse(dsn: str) -> dict[str, Any]:
    """Parses a DSN in libpq's syntax, or else in SQLAlchemy's.

    Raises:
        InvalidConfigurationError: Neither fits. The message has libpq's complaint, without any
            quoted text that may be the password.
    """
    try:
        return _parse_libpq(dsn)
    except (psycopg.ProgrammingError, ValueError) as error:
        cause = str(error).strip()
    with suppress(ArgumentError, psycopg.ProgrammingError, ValueError):
        return _parse_sqlalchemy(dsn)
    # libpq quotes parts of the DSN, which may include the password. Only the name of an invalid
    # query parameter is safe to show, and only if the query cannot hold a password. A "?" before an
    # "@" starts no real query, but is part of the password.
    quotes_parameter_name = cause.startswith("invalid URI query parameter")
    query_may_have_password = re.search(r"\?.*(@|password=)", dsn)
    if not quotes_parameter_name or query_may_have_password:
        # Hides everything from the first quoted text to the last quote. The quoted "=" in libpq's
        # message 'missing "=" after "..."' stays.
        cause = re.sub(r'(?<= )"(?!=").*"', '"..."', cause, flags=re.DOTALL)
    raise InvalidConfigurationError(
        f"the database DSN is invalid: {cause}; use postgresql://user:password@host:port/database with special"
        " characters percent-encoded, or host=... dbname=... user=...",
        metadata={"key": "dsn"},
    )


def _parse_libpq(dsn: str) -> dict[str, Any]:
    """Parses a DSN as libpq does, and raises `ValueError` for typical mistakes that libpq accepts."""
    parameters: dict[str, Any] = conninfo_to_dict(dsn)
    # A valid port is a number or a list of them, such as "5432,5433".
    if not re.fullmatch(r" *\d* *(, *\d* *)*", parameters.get("port", "")):
        raise ValueError("the port is not a number")
    # The host is "db:5432", or "rest@db" after an unescaped "@" in the password.
    if re.fullmatch(r"[\w.-]+:\d+|[^/@]+@.*", parameters.get("host", "")):
        raise ValueError("the host contains ':' or '@'")
    # An unescaped "/" in the password makes libpq take "rest@db:5432/name" for the database name.
    if re.search(r"@[\w.-]+(/|:\d)", parameters.get("dbname", "")):
        raise ValueError("the password contains '/'")
    return parameters


def _parse_sqlalchemy(dsn: str) -> dict[str, Any]:
    """Accepts the spellings that only SQLAlchemy knows, such as `?host=a:5432&host=b:5432`."""
    url = make_url(dsn)
    if url.drivername not in ("postgres", "postgresql", _DRIVER):
        raise ValueError("not a PostgreSQL URL")
    _, parameters = url.set(drivername=_DRIVER).get_dialect()().create_connect_args(url)
    return _parse_libpq(make_conninfo(**parameters))
