"""The syntax of bearer tokens, and the file from which a client reads its token."""

import re
import time
from functools import lru_cache
from pathlib import Path
from typing import Final

import structlog
from aquifer_core.config.text import decode_edited_text
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.text.redaction import quotable

logger = structlog.get_logger(__name__)

AUTHORIZATION_KEY: Final = "authorization"
TOKEN: Final = re.compile(r"[A-Za-z0-9._~+/-]{16,1024}={0,2}")
"""RFC 6750's `b64token`, with limits on its length."""
TOKEN_SYNTAX: Final = (
    "16 to 1024 letters, digits or ._~+/- without quotes; generate one with `openssl rand -hex 32`"
)

_MAX_FILE_BYTES: Final = 1024 * 1024
_COMMENT: Final = re.compile(r"(^|\s)#.*")


def read_lines(path: Path) -> dict[int, str]:
    """Returns the lines of a credentials file by line number, without comments and blank lines.

    Raises:
        InvalidConfigurationError: The file is unreadable, too large or not text.
    """
    lines = (_COMMENT.sub("", line).strip() for line in read_credentials_text(path).split("\n"))
    return {number: line for number, line in enumerate(lines, start=1) if line}


def read_credentials_text(path: Path) -> str:
    """Returns the text of a credentials file, with LF line endings.

    Raises:
        InvalidConfigurationError: The file is unreadable, too large or not text.
    """
    try:
        with path.open("rb") as file:
            data = file.read(_MAX_FILE_BYTES + 1)
        if len(data) > _MAX_FILE_BYTES:
            raise InvalidConfigurationError(f"{path} is larger than the limit of 1 MiB")
        return decode_edited_text(data)
    except OSError as error:
        raise InvalidConfigurationError(
            f"{quotable(str(path))} cannot be read: {error.strerror}; specify a readable file"
        ) from None
    except ValueError as error:
        raise InvalidConfigurationError(f"{path}: {error}") from None


class GivenToken:
    """A fixed token that the caller supplies, in place of the one in the process's token file."""

    def __init__(self, token: str) -> None:
        self._token = token

    def header(self) -> tuple[str, str]:
        """Returns the authorization header for a call."""
        return AUTHORIZATION_KEY, f"Bearer {self._token}"


class TokenFile:
    """Reads a client's token from a file. The last valid token stays in use while the file is invalid."""

    def __init__(self, path: Path, interval_s: float) -> None:
        """Reads the file; raises `InvalidConfigurationError` unless it holds one token."""
        self._path = path
        self._interval_s = interval_s
        self._next_read_s = time.monotonic() + interval_s
        self._header = self._read()

    def header(self) -> tuple[str, str]:
        """Returns the authorization header for a call. Rereads the file at most once per interval."""
        if (now_s := time.monotonic()) >= self._next_read_s:
            self._next_read_s = now_s + self._interval_s
            try:
                self._header = self._read()
            except InvalidConfigurationError as error:
                logger.warning("token_file_refused", error=error.message)
        return self._header

    def _read(self) -> tuple[str, str]:
        token = "\n".join(read_lines(self._path).values())
        if not TOKEN.fullmatch(token):
            raise InvalidConfigurationError(f"{self._path} must hold one token of {TOKEN_SYNTAX}")
        return AUTHORIZATION_KEY, f"Bearer {token}"


@lru_cache(64)
def shared_token_file(path: Path, interval_s: float) -> TokenFile:
    """Returns the process's shared reader of a token file.

    Because the reader is shared, a channel that is opened while the file is being rewritten gets
    the previous token.
    """
    return TokenFile(path, interval_s)
