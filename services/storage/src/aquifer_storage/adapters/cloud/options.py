"""Connection options of Google Cloud Storage and Azure; `settings` describes each field."""

import base64
import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from aquifer_core.errors import InvalidConfigurationError

_GCS: Final = "AQUIFER_STORAGE_GCS__"
_AZURE: Final = "AQUIFER_STORAGE_AZURE__"
_BUCKET: Final = re.compile(r"[a-z0-9][a-z0-9._-]{1,220}[a-z0-9]")
_ACCOUNT: Final = re.compile(r"[a-z0-9]{3,24}")
_CONTAINER: Final = re.compile(r"(?=.{3,63}$)[a-z0-9]+(-[a-z0-9]+)*")


@dataclass(frozen=True, slots=True, kw_only=True)
class CloudOptions:
    """What both stores have in common. Invalid options raise `InvalidConfigurationError`."""

    endpoint: str | None = None
    ca_file: Path | None = None
    key_prefix: str = ""
    connections: int = 32
    hedge_ratio: float = 0.04
    connect_timeout_s: float = 5.0
    read_timeout_s: float = 30.0
    retry_timeout_s: float = 20.0

    @property
    def is_plaintext(self) -> bool:
        return (self.endpoint or "").startswith("http://")

    def _check_endpoint(self, prefix: str, *, may_have_path: bool) -> None:
        """Checks the endpoint's form, and that a CA file comes with TLS.

        `prefix` begins the names of the environment variables in the error messages.
        """
        # The error does not quote the URL, because one from the cloud's console may hold a signature.
        if self.endpoint and not _is_endpoint(self.endpoint, may_have_path=may_have_path):
            form = "https://HOST[:PORT][/ACCOUNT]" if may_have_path else "https://HOST[:PORT]"
            raise InvalidConfigurationError(
                f"{prefix}ENDPOINT is invalid; use {form} with nothing after it, or http:// for an emulator"
            )
        if self.ca_file is not None and self.is_plaintext:
            raise InvalidConfigurationError(
                f"{prefix}CA_FILE needs TLS; remove it, or begin the endpoint with https://"
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class GcsOptions(CloudOptions):
    """A bucket of Google Cloud Storage."""

    bucket: str
    credentials_file: Path | None = None
    anonymous: bool = False

    def __post_init__(self) -> None:
        self._check_endpoint(_GCS, may_have_path=False)
        if not _BUCKET.fullmatch(self.bucket):
            raise InvalidConfigurationError(
                f"{_GCS}BUCKET is {self.bucket!r}; set the name of a bucket, without gs:// or a path"
            )
        if self.anonymous and self.credentials_file is not None:
            raise InvalidConfigurationError(
                f"{_GCS}ANONYMOUS contradicts {_GCS}CREDENTIALS_FILE; remove one"
            )
        if self.is_plaintext and not self.anonymous:
            raise InvalidConfigurationError(
                f"{_GCS}ENDPOINT has no TLS, which would expose the credentials;"
                f" use https://, or set {_GCS}ANONYMOUS=true for an emulator"
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class AzureOptions(CloudOptions):
    """A container of Azure Blob Storage."""

    container: str
    account: str = ""
    account_key: str | None = field(default=None, repr=False)
    sas_token: str | None = field(default=None, repr=False)
    connection_string: str | None = field(default=None, repr=False)
    create_container: bool = False

    def __post_init__(self) -> None:
        self._check_endpoint(_AZURE, may_have_path=True)
        if not _CONTAINER.fullmatch(self.container):
            raise InvalidConfigurationError(
                f"{_AZURE}CONTAINER is {self.container!r}; use 3 to 63 lower-case letters, digits and single hyphens"
            )
        if not self.connection_string:
            self._check_account()
        elif self.account or self.endpoint or self.account_key or self.sas_token:
            raise InvalidConfigurationError(
                f"{_AZURE}CONNECTION_STRING replaces ACCOUNT, ENDPOINT, ACCOUNT_KEY and SAS_TOKEN; remove it or them"
            )

    def _check_account(self) -> None:
        if not _ACCOUNT.fullmatch(self.account):
            raise InvalidConfigurationError(
                f"{_AZURE}ACCOUNT is {self.account!r}; set the name of a storage account, or {_AZURE}CONNECTION_STRING"
            )
        if self.account_key and self.sas_token:
            raise InvalidConfigurationError(
                f"{_AZURE}ACCOUNT_KEY contradicts {_AZURE}SAS_TOKEN; remove one"
            )
        if self.account_key and not _is_base64(self.account_key.strip()):
            raise InvalidConfigurationError(
                f"{_AZURE}ACCOUNT_KEY is not Base64; set one of the account's access keys"
            )
        if self.is_plaintext and not (self.account_key or self.sas_token):
            raise InvalidConfigurationError(
                f"{_AZURE}ENDPOINT has no TLS, which would expose the credentials;"
                f" use https://, or set {_AZURE}ACCOUNT_KEY for an emulator"
            )


def _is_endpoint(text: str, *, may_have_path: bool) -> bool:
    """Returns whether a text is an HTTP(S) URL with a host, and without a user, query or fragment.

    With `may_have_path`, it may have one path segment, such as an account's name.
    """
    try:
        url = urlsplit(text)
        has_address = bool(url.hostname) and url.port != 0
    except ValueError:
        return False
    max_path_segments = 1 if may_have_path else 0
    return (
        has_address
        and text.startswith(("http://", "https://"))
        and not re.search(r"[\s@?#]", text)
        and url.path.rstrip("/").count("/") <= max_path_segments
    )


def _is_base64(text: str) -> bool:
    try:
        return bool(base64.b64decode(text, validate=True))
    except ValueError:
        return False
