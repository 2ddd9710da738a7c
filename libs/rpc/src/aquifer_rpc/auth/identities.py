"""The identities file, which maps credentials to principals.

Each line is `NAME ROLE CREDENTIAL`. Errors never quote a line: any field may be a misplaced token.
"""

import hashlib
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Final, Self

from aquifer_core.config.text import find_quotes_or_comment
from aquifer_core.errors import InvalidConfigurationError

from aquifer_rpc.auth.tokens import TOKEN, TOKEN_SYNTAX, read_lines

_LINE: Final = re.compile(r"([\w.@/-]{1,128})\s+(\S+)\s+(token|sha256|cert)\s*:\s*(.+)", re.I)
_DIGEST: Final = re.compile(r"[0-9a-fA-F]{64}")
_CERTIFICATE_NAME: Final = re.compile(r"[\w*][\w .:/@*'()+~%-]*")


class Role(StrEnum):
    """The set of RPCs that a principal may call."""

    BROKER = "broker"
    COORDINATOR = "coordinator"
    MANAGER = "manager"
    OPERATOR = "operator"
    VIEWER = "viewer"
    REPLICA = "replica"


@dataclass(frozen=True, slots=True, kw_only=True)
class Principal:
    """An authenticated caller."""

    name: str
    role: Role


@dataclass(frozen=True, slots=True, kw_only=True)
class Identities:
    """Principals by the SHA-256 of their token, and by certificate name in file order."""

    tokens: Mapping[str, Principal]
    certificates: tuple[tuple[re.Pattern[str], Principal], ...]

    @classmethod
    def read(cls, path: Path) -> Self:
        """Parses a file.

        Raises:
            InvalidConfigurationError: it is unreadable or has an invalid line.
        """
        principals: dict[str | re.Pattern[str], Principal] = {}
        for number, line in read_lines(path).items():
            try:
                credential, principal = _parse(line)
            except ValueError as error:
                raise InvalidConfigurationError(f"{path}: line {number}: {error}") from None
            if principals.setdefault(credential, principal) != principal:
                raise InvalidConfigurationError(
                    f"{path}: line {number}: an earlier line gives this credential another name or role; keep one"
                )
        # A token's credential is its digest, a string; a certificate's is a pattern.
        return cls(
            tokens={
                key: principal for key, principal in principals.items() if isinstance(key, str)
            },
            certificates=tuple(
                (key, principal)
                for key, principal in principals.items()
                if not isinstance(key, str)
            ),
        )

    def __len__(self) -> int:
        return len(self.tokens) + len(self.certificates)

    def by_token(self, token: str) -> Principal | None:
        """Returns a token's principal, or None.

        It looks up the digest, so the time taken reveals nothing about a token.
        """
        return self.tokens.get(token_digest(token)) if TOKEN.fullmatch(token) else None

    def by_certificate(self, names: Collection[str]) -> Principal | None:
        """Returns the principal of the first line that matches one of a verified certificate's names."""
        for pattern, principal in self.certificates:
            if any(map(pattern.fullmatch, names)):
                return principal
        return None


def token_digest(token: str) -> str:
    """The value of a token's `sha256:` credential."""
    return hashlib.sha256(token.encode()).hexdigest()


def _parse(line: str) -> tuple[str | re.Pattern[str], Principal]:
    """Returns a line's credential and principal; raises `ValueError` if the line is invalid."""
    match = _LINE.fullmatch(line)
    if match is None:
        raise ValueError(
            "expected NAME ROLE CREDENTIAL separated by spaces, where CREDENTIAL is token:TOKEN, "
            "sha256:DIGEST or cert:NAME"
        )
    name, role, kind, value = match.groups()
    if role.upper() not in Role.__members__:
        raise ValueError(f"unknown role; use one of {', '.join(Role)}")
    if problem := find_quotes_or_comment(value):
        raise ValueError(f"the credential {problem}; use no quotes, and start comments with #")
    return _credential(kind.lower(), value), Principal(name=name, role=Role[role.upper()])


def _credential(kind: str, value: str) -> str | re.Pattern[str]:
    """Validates a credential, and returns a token's SHA-256 digest or a pattern for a certificate name.

    In a certificate name, `*` matches one or more characters other than `.` and `/`.
    """
    if kind == "token":
        if not TOKEN.fullmatch(value):
            raise ValueError(f"a token has {TOKEN_SYNTAX}")
        return token_digest(value)
    if kind == "sha256":
        if not _DIGEST.fullmatch(value):
            raise ValueError("sha256: takes the 64 hex digits of `printf %s TOKEN | sha256sum`")
        return value.lower()
    if not _CERTIFICATE_NAME.fullmatch(value) or value.count("*") > 1:
        raise ValueError(
            "cert: takes one common name or subject alternative name, without CN= and with at most one *;"
            " it may have letters, digits, plain spaces and _.:/@'()+~%-, but no accent as a separate character"
        )
    return re.compile("[^./]+".join(map(re.escape, value.split("*"))))
