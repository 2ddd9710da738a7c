"""Objects in a bucket of Google Cloud Storage or a container of Azure Blob Storage."""

from collections.abc import AsyncIterator, Callable, Sequence
from typing import Final

from aquifer_core.errors import InvalidConfigurationError, RemoteResourceNotFoundError
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.ports import Clock

from aquifer_storage.adapters.cloud.client import ABSENT, CloudClient, ObjectHead, ObjectsPage
from aquifer_storage.adapters.cloud.options import AzureOptions, GcsOptions
from aquifer_storage.adapters.cloud.uploads import CloudUploads
from aquifer_storage.adapters.http_store import HttpObjectStore
from aquifer_storage.adapters.s3.errors import PreconditionFailedByStoreError
from aquifer_storage.domain.ports import (
    LifecycleRule,
    ObjectInfo,
    ObjectUpload,
    Surcharges,
    Written,
)

PAGE_OBJECTS: Final = 1000


def cloud_client(options: GcsOptions | AzureOptions) -> CloudClient:
    """Creates the client of a store. Google's client looks for its credentials at once, which may block.

    Raises:
        InvalidConfigurationError: The package extra with the store's library is not installed, or
            the credentials are unusable.
    """
    try:
        if isinstance(options, GcsOptions):
            from aquifer_storage.adapters.cloud.gcs import GcsClient  # noqa: PLC0415

            return GcsClient(options)
        from aquifer_storage.adapters.cloud.azure_blob import AzureClient  # noqa: PLC0415

        return AzureClient(options)
    except ModuleNotFoundError as error:
        extra = "gcs" if isinstance(options, GcsOptions) else "azure"
        raise InvalidConfigurationError(
            f"the {extra} backend needs the module {error.name}; run `pip install '.[{extra}]'` in Aquifer's sources"
        ) from None


class CloudObjectStore(HttpObjectStore[CloudClient]):
    """Implements `domain.ports.ObjectStore`, `BulkStore` and `TestedStore`.

    The store verifies the checksum of every write.
    """

    def __init__(self, options: GcsOptions | AzureOptions, *, clock: Clock | None = None) -> None:
        client = cloud_client(options)
        super().__init__(
            client.backend,
            client,
            connections=options.connections,
            hedge_ratio=options.hedge_ratio,
            retry_timeout_s=options.retry_timeout_s,
            clock=clock,
        )
        self.backend = client.backend
        self.bulk_keys = client.bulk_keys
        self._uploads = CloudUploads(self, options.key_prefix)

    async def put(self, key: str, data: Buffer) -> Written:
        return await self._write(key, data, None)

    async def create(self, key: str, data: Buffer, *, sha256: str | None = None) -> Written:
        try:
            return await self._write(key, data, ABSENT)
        except PreconditionFailedByStoreError:
            return Written.NOT

    async def replace(self, key: str, data: Buffer, *, found: bytes) -> Written:
        """Replaces an object if its content is still `found`; otherwise returns `Written.NOT`."""
        try:
            current, version = await self.request(
                "get_object", key, lambda client: client.get_with_version(key)
            )
            return await self._write(key, data, version) if current == found else Written.NOT
        except PreconditionFailedByStoreError, RemoteResourceNotFoundError:
            return Written.NOT

    async def start_upload(self, key: str, part_size_bytes: int) -> ObjectUpload:
        return await self._uploads.start(key)

    async def abort_uploads(self, key: str) -> int:
        return await self._uploads.abort(key)

    def upload_keys(self, prefix: str) -> AsyncIterator[str]:
        return self._uploads.keys(prefix)

    async def size_bytes(self, key: str) -> int | None:
        head = await self._head(key)
        return None if head is None else head.size_bytes

    async def is_stamped(self, key: str) -> bool | None:
        head = await self._head(key)
        return None if head is None else head.is_stamped

    def list_objects(self, prefix: str) -> AsyncIterator[ObjectInfo]:
        return self.list_in_pages(prefix, PAGE_OBJECTS)

    async def list_in_pages(self, prefix: str, page_objects: int) -> AsyncIterator[ObjectInfo]:
        token: str | None = None
        while True:
            page = await self._page(prefix, token, page_objects)
            for info in page.objects:
                yield info
            if not (token := page.next_token):
                return

    async def check(self) -> None:
        await self.request("head_bucket", "", lambda client: client.check())

    async def store_time_ms(self) -> int | None:
        return await self.request("head_bucket", "", lambda client: client.time_ms())

    async def surcharges(self, kept_key: str, deleted_key: str) -> Surcharges:
        return await self.request(
            "head_object", kept_key, lambda client: client.surcharges(kept_key, deleted_key)
        )

    async def lifecycle_rules(self, kept_key: str) -> Sequence[LifecycleRule] | None:
        return await self.request("head_object", kept_key, lambda client: client.lifecycle_rules())

    async def refuses_damage(self, key: str) -> bool:
        return await self.request("put_object", key, lambda client: client.refuses_damage(key))

    async def _write(self, key: str, data: Buffer, instead_of: str | None) -> Written:
        def write(client: CloudClient) -> bool:
            client.write(key, data, instead_of=instead_of)
            return True

        return await self._put_object(key, data, write)

    async def _head(self, key: str) -> ObjectHead | None:
        try:
            return await self.request("head_object", key, lambda client: client.head(key))
        except RemoteResourceNotFoundError:
            return None

    async def _page(self, prefix: str, token: str | None, size: int) -> ObjectsPage:
        return await self.request(
            "list_objects", prefix, lambda client: client.list_page(prefix, token, size)
        )

    async def _run[T](self, operation: str, key: str, call: Callable[[CloudClient], T]) -> T:
        """Runs a call of the client in a worker thread, and translates its error."""

        def attempt() -> T:
            try:
                return call(self._client)
            except Exception as error:
                # The original error is not chained, because it may quote a signed URL.
                raise self._client.translated(error, operation, key) from None

        return await self._threads.run(attempt)
