"""Google Cloud Storage through Google's library, which uses the JSON API."""

import base64
import io
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from aquifer_core.config.text import parse_edited_json
from aquifer_core.errors import AquiferError, InvalidConfigurationError, RemoteResourceNotFoundError
from aquifer_core.formats.batches.checksum import Buffer, crc32c
from google.api_core.exceptions import GoogleAPICallError
from google.auth import default as default_credentials
from google.auth.credentials import AnonymousCredentials
from google.auth.exceptions import GoogleAuthError, TransportError
from google.auth.identity_pool import Credentials as FederatedCredentials
from google.auth.transport.requests import AuthorizedSession, Request
from google.cloud.storage import Client
from google.oauth2.service_account import Credentials as ServiceAccountCredentials
from requests import Response

from aquifer_storage.adapters.cloud import errors
from aquifer_storage.adapters.cloud.client import (
    ABSENT,
    CONTENT_TYPE,
    STAMP,
    CloudClient,
    ObjectHead,
    ObjectsPage,
)
from aquifer_storage.adapters.cloud.gcs_batch import BATCH_TYPE, deletions, gone
from aquifer_storage.adapters.cloud.gcs_surcharges import gcs_lifecycle_rules, gcs_surcharges
from aquifer_storage.adapters.cloud.gcs_tokens import RenewedToken
from aquifer_storage.adapters.cloud.options import GcsOptions
from aquifer_storage.adapters.cloud.session import configure_session, token_session
from aquifer_storage.adapters.s3.errors import PreconditionFailedByStoreError
from aquifer_storage.domain.ports import LifecycleRule, ObjectInfo, Surcharges

_ENDPOINT: Final = "https://storage.googleapis.com"
_SCOPES: Final = ("https://www.googleapis.com/auth/devstorage.read_write",)
_TOKEN_RETRIES: Final = 3
"""The library's default."""
_COMPOSED_AT_ONCE: Final = 32
"""Google's limit."""


class GcsClient(CloudClient):
    """A client of one bucket. Parts are objects of their own, which `join` composes.

    Raises:
        InvalidConfigurationError: there are no usable credentials.
    """

    backend = "gcs"
    bulk_keys = 100
    _VERSION_HEADER = "x-goog-generation"

    def __init__(self, options: GcsOptions) -> None:
        super().__init__(options)
        # Otherwise the library looks the bucket up in a thread of its own after every 404.
        os.environ.setdefault("DISABLE_GCS_PYTHON_CLIENT_OTEL_BUCKET_METADATA", "true")
        self._endpoint = (options.endpoint or _ENDPOINT).rstrip("/")
        self._timeout = (options.connect_timeout_s, options.read_timeout_s)
        self._token_session = token_session(retries=_TOKEN_RETRIES)
        # The library's options for a single attempt, which every call passes.
        self._once = {"timeout": self._timeout, "retry": None}
        try:
            credentials = _credentials(options)
            self._session = AuthorizedSession(
                credentials, auth_request=Request(self._token_session)
            )
            self._library = Client(
                project=None,
                credentials=credentials,
                client_options={"api_endpoint": self._endpoint},
                _http=self._session,
            )
        except (GoogleAuthError, ValueError) as error:
            raise InvalidConfigurationError(
                "Google's credentials cannot be used; attach a service account, or set"
                f" AQUIFER_STORAGE_GCS__CREDENTIALS_FILE: {' '.join(str(error).split())}"
            ) from None
        configure_session(self._session, options)
        # The session gets a wrapper of the credentials, which renews the token in the background.
        self._token = RenewedToken(credentials)
        self._session.credentials = self._token
        self._bucket = self._library.bucket(options.bucket)

    def write(
        self, key: str, data: Buffer, *, instead_of: str | None = None, summed: bytes | None = None
    ) -> None:
        """Writes an object with a checksum that Google verifies, and metadata that names Aquifer.

        Args:
            instead_of: Write only if the object has this generation or, with `ABSENT`, only if it
                does not exist. None writes unconditionally.
            summed: Send the checksum of these bytes in place of that of `data`, to test whether
                Google verifies checksums.
        """
        blob = self._new_blob(key)
        checksum = _crc32c(data if summed is None else summed)
        # The store verifies a declared checksum. The library's own check is turned off, because it
        # would delete the object after a mismatch.
        blob.crc32c = checksum
        blob.upload_from_file(
            io.BytesIO(bytes(data)),
            size=len(data),
            if_generation_match=None if instead_of is None else int(instead_of),
            checksum=None,
            **self._once,
        )
        if summed is None:  # The upload has set `blob.crc32c` to the store's value.
            _confirm(key, blob.crc32c, checksum)

    def put_part(self, key: str, part_key: str, data: Buffer) -> None:
        """Writes a part as the object `part_key`, in one request.

        It bypasses the library, which would copy the data, and open an upload session first.
        """
        checksum = _crc32c(data)
        response = self._session.post(
            f"{self._endpoint}/upload/storage/v1{self._bucket.path}/o",
            params={"uploadType": "media", "name": part_key},
            data=memoryview(data),
            headers={"Content-Type": CONTENT_TYPE, "X-Goog-Hash": f"crc32c={checksum}"},
            allow_redirects=False,
            timeout=self._timeout,
        )
        if response.status_code != 200:
            raise errors.AnswerError(response.status_code, "", response.text)
        _confirm(part_key, response.json().get("crc32c"), checksum)

    def join(self, key: str, part_keys: Sequence[str]) -> None:
        """Composes the parts into the object `key`, and raises if that exists.

        Google composes at most `_COMPOSED_AT_ONCE` objects, so more parts are first composed in
        groups, into temporary objects.
        """
        # The final compose request has the condition that `key` is absent. Google obeys that, but
        # the emulator fake-gcs-server does not, so it is checked here too.
        if self._bucket.blob(key).exists(**self._once):
            raise PreconditionFailedByStoreError(f"{key} exists")
        while len(part_keys) > _COMPOSED_AT_ONCE:
            starts = range(0, len(part_keys), _COMPOSED_AT_ONCE)
            groups = [part_keys[start : start + _COMPOSED_AT_ONCE] for start in starts]
            part_keys = [self._compose(f"{group[0]}-joined", group, None) for group in groups]
        self._compose(key, part_keys, int(ABSENT))

    def head(self, key: str) -> ObjectHead:
        blob = self._bucket.blob(key)
        blob.reload(**self._once)
        is_stamped = STAMP.items() <= (blob.metadata or {}).items()
        return ObjectHead(size_bytes=blob.size or 0, is_stamped=is_stamped)

    def remove(self, key: str) -> None:
        self._bucket.delete_blob(key, **self._once)

    def remove_many(self, keys: Sequence[str]) -> list[str]:
        """Deletes objects with one batch request, and returns the keys that are deleted or were missing."""
        response = self._session.post(
            f"{self._endpoint}/batch/storage/v1",
            data=deletions(f"/storage/v1{self._bucket.blob(key).path}" for key in keys),
            headers={"Content-Type": BATCH_TYPE},
            allow_redirects=False,
            timeout=self._timeout,
        )
        if response.status_code != 200:
            raise errors.AnswerError(response.status_code, "", response.text)
        gone_indexes = gone(response.headers.get("Content-Type", ""), response.content)
        return [key for index, key in enumerate(keys) if index in gone_indexes]

    def list_page(self, prefix: str, token: str | None, size: int) -> ObjectsPage:
        listing = self._library.list_blobs(
            self._bucket,
            prefix=prefix,
            page_token=token,
            page_size=size,
            fields="items(name,size,updated),nextPageToken",
            **self._once,
        )
        objects = [
            ObjectInfo(
                key=blob.name,
                size_bytes=blob.size or 0,
                modified_ms=int(blob.updated.timestamp() * 1000),
            )
            for blob in next(listing.pages)
        ]
        return ObjectsPage(objects=objects, next_token=listing.next_page_token)

    def surcharges(self, kept_key: str, deleted_key: str) -> Surcharges:
        return gcs_surcharges(self._bucket, kept_key, deleted_key, self._once)

    def lifecycle_rules(self) -> Sequence[LifecycleRule] | None:
        return gcs_lifecycle_rules(self._bucket, self._once)

    def translated(self, error: Exception, operation: str, key: str) -> AquiferError:
        """Converts a request's error, and may send a listing to interpret a 404.

        A 404 that does not name the object may mean a missing bucket. If the bucket can be listed,
        the 404 means a missing object or, for a write, a lost upload session.
        """
        what = f"{operation} of {key or 'the bucket'}"
        converted = _translated(error, what)
        if not isinstance(converted, errors.MissingBucketError) or operation == "list_objects":
            return converted
        try:
            self.list_page(self._probe_key, None, 1)
        except Exception as listing_error:
            return _translated(listing_error, what)
        if operation in ("put_object", "upload_part"):
            return errors.unavailable(f"{what}: the store has lost the session of the upload")
        return RemoteResourceNotFoundError(f"{what}: the object does not exist")

    def close(self) -> None:
        self._token.close()
        self._session.close()
        self._token_session.close()

    def _download(self, key: str, byte_range: str | None) -> Response:
        response: Response = self._session.get(
            f"{self._endpoint}/download/storage/v1{self._bucket.blob(key).path}?alt=media",
            headers={
                "Accept-Encoding": "identity",
                **({"Range": byte_range} if byte_range else {}),
            },
            stream=True,
            allow_redirects=False,
            timeout=self._timeout,
        )
        return response

    def _new_blob(self, key: str) -> Any:
        blob = self._bucket.blob(key)
        blob.metadata, blob.content_type = STAMP, CONTENT_TYPE
        return blob

    def _compose(self, key: str, source_keys: Sequence[str], generation: int | None) -> str:
        sources = [self._bucket.blob(source_key) for source_key in source_keys]
        self._new_blob(key).compose(sources, if_generation_match=generation, **self._once)
        return key


def _translated(error: Exception, what: str) -> AquiferError:
    """Converts an error of Google's library, or of the network; `what` names the request."""
    if isinstance(error, GoogleAPICallError) and error.response is not None:
        return errors.translated(
            errors.AnswerError(error.response.status_code, "", error.response.text), what
        )
    if isinstance(error, GoogleAuthError):
        if isinstance(error, TransportError) or error.retryable:
            return errors.unavailable(f"{what}: no access token was received: {error}")
        return errors.refused(f"{errors.CREDENTIALS}; {what}: {error}")
    return errors.translated(error, what)


def _credentials(options: GcsOptions) -> Any:
    if options.anonymous:
        return AnonymousCredentials()
    if options.credentials_file is not None:
        return _file_credentials(options.credentials_file)
    return default_credentials(scopes=_SCOPES)[0]


def _file_credentials(path: Path) -> Any:
    """Reads a credentials file. Errors never quote its content."""
    try:
        info = _document(path)
        if info["type"] == "external_account":
            # Impersonating a service account needs the wider scope.
            scopes = ["https://www.googleapis.com/auth/cloud-platform"]
            return FederatedCredentials.from_info(info, scopes=scopes)
        return ServiceAccountCredentials.from_service_account_info(info, scopes=_SCOPES)
    except OSError as error:
        problem = f"cannot be read: {error.strerror}"
    except GoogleAuthError, ValueError, KeyError, TypeError, AttributeError:
        problem = (
            "is neither a service account's key nor a configuration of workload identity federation"
        )
    raise InvalidConfigurationError(
        f"{path} {problem}; correct AQUIFER_STORAGE_GCS__CREDENTIALS_FILE, or remove it"
    )


def _document(path: Path) -> Any:
    try:
        return parse_edited_json(path.read_bytes())
    except ValueError as error:
        raise InvalidConfigurationError(
            f"{path} of AQUIFER_STORAGE_GCS__CREDENTIALS_FILE: {error}"
        ) from None


def _confirm(key: str, stored: str | None, sent: str) -> None:
    if stored != sent:
        raise errors.unavailable(f"the store has {key} with CRC-32C {stored}, not {sent}")


def _crc32c(data: Buffer) -> str:
    return base64.b64encode(crc32c(data).to_bytes(4, "big")).decode()
