"""The secrets of a whole cluster, from which `aquifer secure` makes the folder of each host.

A *part* is a program that a host runs, such as a service or a broker. The `identities` file gives
each certificate and token a role.
"""

from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, Self

from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.formats.log_dir.properties import iter_properties
from aquifer_rpc.auth.identities import Identities, Role
from aquifer_rpc.auth.tokens import read_lines

from aquifer_admin.credentials import certificates, settings
from aquifer_admin.credentials.kept_text import kept_text, new_secret

CA_KEY: Final = "ca.key"
CA: Final = "ca.pem"
IDENTITIES: Final = "identities"
USERS: Final = "users.properties"
TOKENS: Final = {role: f"{role}.token" for role in (Role.OPERATOR, Role.VIEWER)}
FILES: Final = (CA_KEY, CA, *TOKENS.values(), IDENTITIES, USERS)

_PROCESS_ROLES: Final = settings.PROCESS_ROLES | {"kafka": Role.BROKER}


def common_name(part: str) -> str:
    """Returns the common name in a part's certificates.

    An entry of the identities file also matches the host names in a certificate. The common name
    has a slash, so that it can never equal a host name.
    """
    return f"aquifer/{part}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Authority:
    """The CA and the files that hosts share. The operator may edit them, and no run replaces them.

    Attributes:
        ca: the CA's key and certificate, as PEM.
        shared: the text of each file that a host may get, by file name.
        password: the password of the super user on the Kafka listeners.
    """

    ca: str = field(repr=False)
    shared: dict[str, str] = field(repr=False)
    password: str = field(repr=False)

    @classmethod
    def open(cls, folder: Path) -> Self:
        """Reads and checks the secrets in `folder`, and creates the files that are missing.

        Raises:
            InvalidConfigurationError: a file would not work on a host.
            ValueError: a file is not text.
        """
        # `kept_text` reads a file, after creating it with the given function if it is missing.
        ca = kept_text(folder / CA_KEY, certificates.create_ca)
        if not certificates.is_issued_by(ca, ca):  # The CA is self-signed.
            raise InvalidConfigurationError(
                f"{folder / CA_KEY} does not hold the key and certificate of a CA that this "
                "command has written; restore it"
            )
        if certificates.expiry(ca) < datetime.now(UTC):
            raise InvalidConfigurationError(
                f"the CA in {folder / CA_KEY} has expired; start a new folder"
            )
        # File name -> the function that makes its text. The identities file is made from the token
        # files, so it must come after them.
        makers = {
            CA: lambda: certificates.without_key(ca),
            **dict.fromkeys(TOKENS.values(), lambda: f"{new_secret()}\n"),
            IDENTITIES: lambda: _identities(folder),
            USERS: lambda: f"{settings.ADMIN}={new_secret()}\n",
        }
        shared = {name: f"{kept_text(folder / name, make)}\n" for name, make in makers.items()}
        if "PRIVATE KEY" in shared[CA] or not certificates.is_issued_by(ca, shared[CA]):
            raise InvalidConfigurationError(
                f"{folder / CA} must hold the certificate of {CA_KEY}, and no key; correct it"
            )
        _check_tokens(folder)
        return cls(ca=ca, shared=shared, password=_password(folder / USERS, shared[USERS]))


def _token(file: Path) -> str:
    return "".join(read_lines(file).values())


def _identities(folder: Path) -> str:
    """Returns a new identities file, with a line for each part's certificate and for each token."""
    lines = [
        settings.IDENTITIES_HEADER,
        *(f"{name} {role} cert:{common_name(name)}" for name, role in _PROCESS_ROLES.items()),
        *(settings.token_identity(role, _token(folder / name)) for role, name in TOKENS.items()),
    ]
    return "\n".join(lines) + "\n"


def _check_tokens(folder: Path) -> None:
    """Raises `InvalidConfigurationError` unless the identities file gives each token its role."""
    identities = Identities.read(folder / IDENTITIES)
    for role, name in TOKENS.items():
        principal = identities.by_token(_token(folder / name))
        if principal is None or principal.role is not role:
            raise InvalidConfigurationError(
                f"{folder / IDENTITIES} does not give the token in {name} the role {role}; add a line for it"
            )


def _password(file: Path, text: str) -> str:
    """Returns the super user's password from `text`, the content of the users' properties `file`."""
    users = {entry.key: entry.value.strip() for _, entry in iter_properties(text)}
    if not users.get(settings.ADMIN):
        raise InvalidConfigurationError(
            f"{file} has no user {settings.ADMIN}; add {settings.ADMIN}=PASSWORD"
        )
    return str(users[settings.ADMIN])
