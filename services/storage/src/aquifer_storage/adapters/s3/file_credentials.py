"""S3 credentials file, reloaded when it changes."""

import configparser
import threading
from pathlib import Path
from typing import Final

import structlog
from aquifer_core.config.text import decode_edited_text, find_quotes_or_comment
from aquifer_core.errors import InvalidConfigurationError
from minio.credentials.credentials import Credentials
from minio.credentials.providers import Provider

logger = structlog.get_logger(__name__)

_ACCESS_KEY: Final = "aws_access_key_id"
_SECRET_KEY: Final = "aws_secret_access_key"
_TOKEN: Final = "aws_session_token"

_Fingerprint = tuple[int, int, int, int]


class FileCredentials(Provider):
    """An AWS shared credentials file: sections are profiles, with `aws_access_key_id`,
    `aws_secret_access_key` and optionally `aws_session_token`.

    The file is checked on every request and reloaded if it was replaced or edited. A failed reload
    is logged and the previous credentials stay in use. Called in worker threads.
    """

    def __init__(self, path: Path, profile: str = "default") -> None:
        """Read the file.

        Raises:
            InvalidConfigurationError: it is missing, or lacks the profile or a key.
        """
        self._path = path
        self._profile = profile
        self._lock = threading.Lock()
        # The last logged error of a reload, so that a repeated error is logged only once.
        self._last_error = ""
        # The file's fingerprint when the credentials were read.
        self._seen = self._fingerprint()
        self._credentials = self._read()

    def retrieve(self) -> Credentials:
        """Returns the credentials, after reading the file again if it has changed.

        If that fails, it returns the previous credentials, and logs the error unless it is a
        repeat.
        """
        with self._lock:
            try:
                fingerprint = self._fingerprint()
                if fingerprint != self._seen:
                    self._credentials = self._read()
                    self._seen = fingerprint
                    self._last_error = ""
                    logger.info("credentials_read", file=str(self._path))
            except InvalidConfigurationError as error:
                if error.message != self._last_error:
                    self._last_error = error.message
                    logger.warning("credentials_not_read", error=error.message)
            return self._credentials

    def _fingerprint(self) -> _Fingerprint:
        """Returns values that change whenever the file is edited or replaced."""
        try:
            status = self._path.stat()
        except OSError as error:
            raise InvalidConfigurationError(
                f"credentials file {self._path} cannot be read: {error.strerror}"
            ) from error
        return status.st_mtime_ns, status.st_ctime_ns, status.st_ino, status.st_size

    def _read(self) -> Credentials:
        try:
            return _parse(decode_edited_text(self._path.read_bytes()), self._profile)
        except (OSError, ValueError) as error:
            raise InvalidConfigurationError(
                f"credentials file {self._path} cannot be read: {error}"
            ) from None


def _parse(text: str, profile: str) -> Credentials:
    """Returns one profile's credentials from the text of a credentials file.

    Raises:
        ValueError: The text is malformed, lacks a key, or has a value with quotes, a comment or an
            invisible character. The message never quotes the file.
    """
    # configparser would append an indented line to the previous value.
    lines = [line.strip() for line in text.split("\n")]
    parser = configparser.ConfigParser(interpolation=None)
    try:
        parser.read_file(lines)
    except (configparser.DuplicateOptionError, configparser.DuplicateSectionError) as error:
        raise ValueError(f"line {error.lineno}: duplicate key or profile; keep one") from None
    except configparser.MissingSectionHeaderError as error:
        raise ValueError(f"line {error.lineno}: expected [{profile}] first") from None
    except configparser.ParsingError as error:
        raise ValueError(f"line {error.errors[0][0]}: expected key = value") from None
    values = {
        key: parser.get(profile, key, fallback="") for key in (_ACCESS_KEY, _SECRET_KEY, _TOKEN)
    }
    for key, value in values.items():
        if not value and key != _TOKEN:
            raise ValueError(f"it lacks {key} in [{profile}]")
        invisible = None if value.isprintable() else "contains an invisible character"
        problem = find_quotes_or_comment(value) or invisible
        if problem:
            # configparser does not report a value's line, so search the text for it.
            line_number = next(
                n
                for n, line in enumerate(lines, 1)
                if line.lower().startswith(key) and line.endswith(value)
            )
            raise ValueError(
                f"line {line_number}: the value of {key} {problem}; write the value alone"
            )
    return Credentials(values[_ACCESS_KEY], values[_SECRET_KEY], values[_TOKEN] or None)
