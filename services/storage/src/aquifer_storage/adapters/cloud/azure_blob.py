"""Azure Blob Storage through Microsoft's library."""

import base64
import hashlib
import logging
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from aquifer_core.errors import AquiferError, InvalidConfigurationError
from aquifer_core.formats.batches.checksum import Buffer
from azure.core import MatchConditions
from azure.core.credentials import AzureNamedKeyCredential, AzureSasCredential
from azure.core.exceptions import AzureError, ClientAuthenticationError, ResourceExistsError
from azure.core.pipeline.transport import HttpRequest, RequestsTransport
from azure.identity import DefaultAzureCredential
from azure.storage.blob import BlobBlock, BlobServiceClient
from requests import Response, Session

from aquifer_storage.adapters.cloud import errors
from aquifer_storage.adapters.cloud.azure_surcharges import azure_surcharges
from aquifer_storage.adapters.cloud.batch_parts import matching_parts
from aquifer_storage.adapters.cloud.client import (
    ABSENT,
    STAMP,
    CloudClient,
    ObjectHead,
    ObjectsPage,
)
from aquifer_storage.adapters.cloud.options import AzureOptions
from aquifer_storage.adapters.cloud.session import configure_session, token_session
from aquifer_storage.domain.ports import ObjectInfo, Surcharges

_API_VERSION: Final = "2025-01-05"
"""The library's default is newer than Azurite, and at times than some regions."""
_MAX_SINGLE_PUT_BYTES: Final = 5000 << 20
_GONE: Final = re.compile(
    r"HTTP/\S+ (202\b|404\b.*\n(?i:x-ms-error-code): *BlobNotFound\b)", re.DOTALL
)


class AzureClient(CloudClient):
    """A client of one container. Objects are block blobs, and parts are their uncommitted blocks.

    Raises:
        InvalidConfigurationError: the connection string or the identity's variables are invalid.
    """

    backend = "azure"
    bulk_keys = 256
    _VERSION_HEADER = "etag"

    def __init__(self, options: AzureOptions) -> None:
        super().__init__(options)
        logging.getLogger("azure").setLevel(logging.WARNING)  # it logs every request as INFO
        self._may_create = options.create_container
        self._identity: DefaultAzureCredential | None = None
        self._token_session = token_session()
        self._session = Session()
        configure_session(self._session, options)
        self._timeouts: dict[str, Any] = {
            "connection_timeout": options.connect_timeout_s,
            "read_timeout": options.read_timeout_s,
        }
        self._account = self._connect(options)
        self._library = self._account.get_container_client(options.container)

    def write(
        self, key: str, data: Buffer, *, instead_of: str | None = None, summed: bytes | None = None
    ) -> None:
        """Writes a blob with a checksum that Azure verifies, and metadata that names Aquifer.

        Args:
            instead_of: Write only if the blob has this ETag or, with `ABSENT`, only if it does not
                exist. None writes unconditionally.
            summed: Send the checksum of these bytes in place of that of `data`, to test whether
                Azure verifies checksums.
        """
        condition: dict[str, Any] = {"overwrite": instead_of != ABSENT}
        if instead_of not in (None, ABSENT):
            condition |= {"etag": instead_of, "match_condition": MatchConditions.IfNotModified}
        self._library.get_blob_client(key).upload_blob(
            bytes(data),
            metadata=STAMP,
            headers=_checksum(data if summed is None else summed),
            **condition,
        )

    def put_part(self, key: str, part_key: str, data: Buffer) -> None:
        self._library.get_blob_client(key).stage_block(
            _block_id(part_key), bytes(data), headers=_checksum(data)
        )

    def join(self, key: str, part_keys: Sequence[str]) -> None:
        self._library.get_blob_client(key).commit_block_list(
            [BlobBlock(_block_id(part_key)) for part_key in part_keys],
            metadata=STAMP,
            match_condition=MatchConditions.IfMissing,
        )

    def head(self, key: str) -> ObjectHead:
        blob = self._library.get_blob_client(key).get_blob_properties()
        is_stamped = STAMP.items() <= (blob.metadata or {}).items()
        return ObjectHead(size_bytes=blob.size, is_stamped=is_stamped)

    def remove(self, key: str) -> None:
        """Fails for a blob with snapshots, which are not ours to delete."""
        self._library.delete_blob(key)

    def remove_many(self, keys: Sequence[str]) -> list[str]:
        """Deletes blobs with one batch request, and returns the keys that are deleted or were missing.

        It reads the raw response, because the library pairs responses with requests by position,
        and Azure promises no order.
        """
        calls: list[Any] = []  # The hook collects the library's raw HTTP exchanges here.
        self._library.delete_blobs(
            *keys, raise_on_any_failure=False, raw_response_hook=calls.append
        )
        gone: set[int] = set()  # Indexes into `keys`.
        for response in (call.http_response for call in calls):
            gone |= matching_parts(response.content_type, response.body(), _GONE)
        return [key for number, key in enumerate(keys) if number in gone]

    def list_page(self, prefix: str, token: str | None, size: int) -> ObjectsPage:
        pages: Any = self._library.list_blobs(prefix or None, results_per_page=size).by_page(token)
        objects = [
            ObjectInfo(
                key=blob.name,
                size_bytes=blob.size,
                modified_ms=int(blob.last_modified.timestamp() * 1000),
            )
            for blob in next(pages)
        ]
        return ObjectsPage(objects=objects, next_token=pages.continuation_token)

    def surcharges(self, kept_key: str, deleted_key: str) -> Surcharges:
        return azure_surcharges(self._account, self._library, kept_key, deleted_key)

    def lifecycle_rules(self) -> None:
        """Returns None, because only Azure's management API shows the rules."""

    def check(self) -> None:
        """Raises unless the container can be read, after creating a missing one if configured to."""
        try:
            super().check()
        except errors.MissingBucketError:
            if not self._may_create:
                raise
            with suppress(ResourceExistsError):  # another process was faster
                self._library.create_container()
            super().check()

    def translated(self, error: Exception, operation: str, key: str) -> AquiferError:
        what = f"{operation} of {key or 'the container'}"
        if isinstance(error, ClientAuthenticationError):
            return errors.refused(f"{errors.CREDENTIALS}; {what}: {error}")
        if not isinstance(error, AzureError):
            return errors.translated(error, what)
        if (response := getattr(error, "response", None)) is None:
            return errors.unavailable(f"{what}: the object store is unreachable: {error}")
        code = response.headers.get("x-ms-error-code", "")
        return errors.translated(
            errors.AnswerError(response.status_code, code, error.message), what
        )

    def close(self) -> None:
        self._session.close()
        self._token_session.close()
        if self._identity is not None:
            self._identity.close()

    def _download(self, key: str, byte_range: str | None) -> Response:
        """Sends a signed GET for a blob, and returns the response of any status with its body unread."""
        headers = {"x-ms-version": _API_VERSION, "Accept-Encoding": "identity"}
        if byte_range is not None:
            headers["x-ms-range"] = byte_range
        request = HttpRequest("GET", self._library.get_blob_client(key).url, headers=headers)
        # The library has no public way to send a request with its signature.
        answer: Any = self._library._pipeline.run(request, stream=True).http_response
        response: Response = answer.internal_response
        return response

    def _connect(self, options: AzureOptions) -> BlobServiceClient:
        """Creates the library's client of the account, from a connection string or from credentials.

        The library's own retries are turned off, because retries belong to the caller.
        """
        common: dict[str, Any] = {
            "api_version": _API_VERSION,
            "max_single_put_size": _MAX_SINGLE_PUT_BYTES,
            "retry_total": 0,
            "transport": RequestsTransport(
                session=self._session, session_owner=False, **self._timeouts
            ),
        }
        if not options.connection_string:
            url = options.endpoint or f"https://{options.account}.blob.core.windows.net"
            return BlobServiceClient(url, self._credential(options), **common)
        try:
            return BlobServiceClient.from_connection_string(
                options.connection_string.strip(), **common
            )
        except ValueError:
            raise InvalidConfigurationError(
                "AQUIFER_STORAGE_AZURE__CONNECTION_STRING is invalid; copy it from the account's access keys"
            ) from None

    def _credential(self, options: AzureOptions) -> Any:
        """Returns the account key, else the SAS token, else Azure's default identity."""
        if options.account_key:
            return AzureNamedKeyCredential(options.account, options.account_key.strip())
        if options.sas_token:
            return AzureSasCredential(options.sas_token.strip())
        transport = RequestsTransport(
            session=self._token_session, session_owner=False, **self._timeouts
        )
        try:
            self._identity = DefaultAzureCredential(transport=transport, **self._timeouts)
        except ValueError as error:
            raise InvalidConfigurationError(f"correct the AZURE_* variables: {error}") from None
        return self._identity


def _block_id(part_key: str) -> str:
    """Derives a block's id. All ids of a blob must have one length, of at most 64 bytes."""
    return hashlib.sha256(part_key.encode()).hexdigest()[:48]


def _checksum(data: Buffer) -> dict[str, str]:
    digest = hashlib.md5(data, usedforsecurity=False).digest()
    return {"Content-MD5": base64.b64encode(digest).decode()}
