"""One-line descriptions of PostgreSQL errors, with a remedy for common setup mistakes."""

import re
from typing import Final

NO_PASSWORD: Final = "no password could be obtained"

_NAME_THE_PRIMARY: Final = (
    "unless a failover is under way, name the primary in the DSN, or list all hosts"
)
_BY_STATE: Final = {
    "42501": "the role must own Aquifer's tables and needs GRANT USAGE, CREATE ON SCHEMA <schema> TO <role>",
    "3F000": "create the schema named in search_path and GRANT USAGE, CREATE on it to the role",
    "25006": _NAME_THE_PRIMARY,
    "42P07": "give Aquifer a database or schema of its own",
    "42P05": "behind a transaction pooler, set pooling to transaction",
    "26000": "behind a transaction pooler, set pooling to transaction",
}
# libpq reports no SQLSTATE for a failed login.
_BY_LOGIN_TEXT: Final = {
    "server does not support SSL": (
        "turn on TLS in PostgreSQL, or add sslmode=disable to the DSN if you trust the network"
    ),
    "authentication failed": "check the user in the DSN, and the password or the IAM policy",
    "is not permitted to log in": "ALTER ROLE <role> LOGIN",
    "no password supplied": "put the password in the DSN, PGPASSWORD or AQUIFER_METADATA_DATABASE__PASSWORD_FILE",
    "certificate": "check sslmode, sslrootcert, sslcert and sslkey in the DSN",
    "does not exist": "create it, or correct the DSN",
    "pg_hba.conf": "allow this host and role in pg_hba.conf, or change sslmode",
    "permission denied": "GRANT CONNECT ON DATABASE <database> TO <role>",
    "unsupported startup parameter": "remove options from the DSN and use ALTER ROLE <role> SET",
    "standby or read-only": _NAME_THE_PRIMARY,
    "Connection refused": "start PostgreSQL, or correct the host and port in the DSN",
    "failed to resolve host": "check the host in the DSN",
}
_REFUSED_LOGIN: Final = re.compile(
    f"{NO_PASSWORD}|authentication failed|no password supplied|pg_hba.conf|is not permitted to log in"
    '|role ".*" does not exist|permission denied for database'
)


def is_refused_login(error: BaseException) -> bool:
    """Returns whether an attempt to connect failed because of its credentials, so that waiting does not help."""
    return _REFUSED_LOGIN.search(str(error)) is not None


def describe(error: BaseException | None) -> str:
    """Returns a driver error's message on one line, followed by the remedy if one is known."""
    message = getattr(getattr(error, "diag", None), "message_primary", None) or str(error)
    message = " ".join(message.split())
    if state := getattr(error, "sqlstate", None):
        remedy = _BY_STATE.get(state)
    else:
        remedy = next((advice for text, advice in _BY_LOGIN_TEXT.items() if text in message), None)
    return message if remedy is None else f"{message}; {remedy}"
