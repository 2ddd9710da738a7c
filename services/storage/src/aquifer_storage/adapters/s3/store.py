"""Objects in a bucket of an S3 store."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Final

import structlog
from aquifer_core.concurrency.shielding import shielded
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import RemoteResourceNotFoundError, RemoteStorageUnavailableError
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.ports import Clock
from minio.credentials.credentials import Credentials
from minio.datatypes import Object

from aquifer_storage.adapters.http_store import HttpObjectStore
from aquifer_storage.adapters.interruption import MAY_ARRIVE_LATE
from aquifer_storage.adapters.long_keys import join_key, split_key
from aquifer_storage.adapters.s3.client import PAGE_OBJECTS, S3Client, S3Options, modified_ms
from aquifer_storage.adapters.s3.direct_requests import DirectRequests, UnusualResponseError
from aquifer_storage.adapters.s3.errors import (
    RETRY_AFTER_MS,
    PreconditionFailedByStoreError,
    RefusedByStoreError,
    UnsupportedByStoreError,
    translated,
)
from aquifer_storage.adapters.s3.uploads import S3Upload, upload_keys
from aquifer_storage.domain.ports import (
    LifecycleRule,
    ObjectInfo,
    ObjectUpload,
    Surcharges,
    Written,
)

logger = structlog.get_logger(__name__)

_DIRECT_BYTES: Final = 256 << 10
"""A larger body takes too long to digest on the event loop."""


class S3ObjectStore(HttpObjectStore[S3Client]):
    """Objects in one S3 bucket.

    It implements `domain.ports.ObjectStore`, `BulkStore`, `PromptStore`, `PagedStore` and
    `TestedStore`.

    The *usual way* to make a request is in a worker thread, with retries. A *direct* request runs
    on the event loop and needs less CPU time, but handles only plain responses. `MAY_ARRIVE_LATE`
    says that the caller accepts a write that takes effect after it was cancelled.
    """

    backend: Final = "s3"
    bulk_keys = 100
    """S3 takes 1,000, but some stores delete the keys of a request one after the other."""

    def __init__(self, options: S3Options, *, clock: Clock | None = None) -> None:
        super().__init__(
            self.backend,
            S3Client(options),
            connections=options.connections,
            hedge_ratio=options.hedge_ratio,
            retry_timeout_s=options.retry_timeout_s,
            clock=clock,
        )
        self._options = options
        # Assumed until the store rejects a conditional write as unsupported.
        self._has_conditional_writes = True
        self._direct = DirectRequests(options)
        # Owns the direct writes that must finish even if their caller is cancelled.
        self._writes = TaskOwner()

    async def put(self, key: str, data: Buffer) -> Written:
        return await self._put(key, data, None)

    async def create(self, key: str, data: Buffer, *, sha256: str | None = None) -> Written:
        """Writes an object unless it exists.

        A small object is first tried with a direct request. After an unusual response, the write is
        repeated in the usual way.
        """
        # Unless the caller accepts a late write, its cancellation must wait for the write to end.
        try_direct_write = (
            self._try_directly if MAY_ARRIVE_LATE.get() else self._try_directly_to_the_end
        )
        try:
            if len(data) <= _DIRECT_BYTES:
                direct_result = await try_direct_write(key, bytes(data))
                if direct_result is not None:  # None means that no request was sent.
                    return direct_result
        except UnusualResponseError as error:
            logger.debug("direct_write_repeated", key=key, error=str(error))
            written = await self._create(key, data, sha256)
            # If the object exists with exactly this data, the direct request has taken effect.
            if not written and await self._holds(key, data):
                return Written.YES
            return written
        return await self._create(key, data, sha256)

    async def _try_directly_to_the_end(self, key: str, data: bytes) -> Written | None:
        """Tries a direct write, and lets it finish even if the caller is cancelled.

        As with a write in a thread, a cancelled caller must not clean up before the write has
        ended. Returns None if nothing was sent.
        """
        direct = self._writes.start(self._try_directly(key, data))
        try:
            return await shielded(direct)
        except asyncio.CancelledError:
            await asyncio.gather(direct, return_exceptions=True)
            raise

    async def _create(self, key: str, data: Buffer, sha256: str | None = None) -> Written:
        """Writes an object unless it exists, in the usual way.

        It uses a conditional write. If the store does not support conditional writes, it checks
        that the object is missing and then makes a plain write. Once that plain write has
        succeeded, later calls skip the conditional write.
        """
        if self._has_conditional_writes:
            try:
                return await self._put_object(
                    key, data, lambda client: client.create(key, data, sha256)
                )
            except PreconditionFailedByStoreError:
                return Written.NOT
            except UnsupportedByStoreError as error:
                logger.warning("object_store_has_no_conditional_writes", error=error.message)
        if await self.size_bytes(key) is not None:
            return Written.NOT
        written = await self.put(key, data)
        self._has_conditional_writes = False
        return written

    async def close(self) -> None:
        await super().close()
        self._direct.close()

    async def _try_directly(self, key: str, data: bytes) -> Written | None:
        """Tries to create an object with a direct request; returns None if none could be sent.

        A direct write needs conditional writes, and a store that is known to confirm checksums.

        Raises:
            UnusualResponseError: The store has not confirmed the write, so it must be repeated in
                the usual way.
        """
        if not data or not self._has_conditional_writes:
            return None
        direct_headers = self._client.direct_creation(data)
        if direct_headers is None:  # The store has not confirmed a checksum yet.
            return None
        credentials = self._direct_credentials("put_object", key)
        if not credentials:
            return None
        headers, expected_headers = direct_headers
        try:
            async with self._connections:
                with self.totals.record("put_object", key, body_bytes=len(data)) as record:
                    signed = self._client.signed("PUT", key, credentials, headers, data)
                    response = await self._direct.send(*signed)
                    record.sent(len(data))
        except PreconditionFailedByStoreError:
            return Written.NOT
        if any(response.header(name) != value for name, value in expected_headers.items()):
            self._direct.pause()
            raise UnusualResponseError("the response does not confirm the write")
        return Written.CONFIRMED

    def _direct_credentials(self, operation: str, key: str) -> Credentials | None:
        """Returns the credentials for a direct request, or None if it should take the usual way."""
        is_throttled = self._limits.of(operation).value < self._options.connections
        if is_throttled or self._direct.is_paused or split_key(key) != key:
            return None
        return self._client.credentials()

    async def replace(self, key: str, data: Buffer, *, found: bytes) -> Written:
        """Replaces an object if its content is still `found`; otherwise returns `Written.NOT`.

        The write is conditional on the ETag that was read with that content. A store without
        conditional writes gets a plain write after the comparison.
        """
        try:
            current, etag = await self._get_with_etag(key)
            if current != found:
                return Written.NOT
            try:
                return await self._put(key, data, etag)
            except PreconditionFailedByStoreError:
                if etag is None or await self._get_with_etag(key) != (found, etag):
                    return Written.NOT
            # The condition failed although the object is unchanged. Ceph RGW and DigitalOcean Spaces
            # match only an ETag without its quotes. That form is never tried first, because another
            # store may ignore a malformed condition.
            return await self._put(key, data, etag.strip('"'))
        except PreconditionFailedByStoreError, RemoteResourceNotFoundError:
            return Written.NOT
        except UnsupportedByStoreError as error:
            logger.warning("object_store_has_no_conditional_writes", error=error.message)
            return await self.put(key, data)

    async def start_upload(self, key: str, part_size_bytes: int) -> ObjectUpload:
        upload_id = await self.request(
            "create_upload", key, lambda client: client.begin_upload(key)
        )
        return S3Upload(self, key, upload_id)

    async def abort_uploads(self, key: str) -> int:
        """Abort every unfinished upload of a key; a no-op if the store cannot list uploads."""
        try:
            upload_ids = await self.request(
                "list_uploads", key, lambda client: client.upload_ids(key)
            )
        except UnsupportedByStoreError as error:
            logger.warning("object_store_cannot_list_uploads", key=key, error=error.message)
            return 0
        for upload_id in upload_ids:
            await S3Upload(self, key, upload_id).abort()
        return len(upload_ids)

    def upload_keys(self, prefix: str) -> AsyncIterator[str]:
        return upload_keys(self, prefix)

    async def size_bytes(self, key: str) -> int | None:
        return await self._head(key, lambda client: client.size_bytes(key))

    async def is_stamped(self, key: str) -> bool | None:
        return await self._head(key, lambda client: client.is_stamped(key))

    async def _head[T](self, key: str, call: Callable[[S3Client], T]) -> T | None:
        """Makes a HEAD request through `call`, and returns its result; None if the object is missing.

        A 404 to HEAD has no body, and may come from a proxy. Deletions depend on the result, so a
        GET of one byte must confirm the 404. If the GET finds the object, the HEAD and the GET are
        repeated once. If they disagree again, the store is reported as unavailable.
        """
        for _ in range(2):
            try:
                return await self.request("head_object", key, call)
            except RemoteResourceNotFoundError:
                pass
            try:
                await self.get(key, 0, 1)
            except RemoteResourceNotFoundError:
                return None
        raise RemoteStorageUnavailableError(
            f"{key} is readable, but a request for its size reports it missing",
            retry_after_ms=RETRY_AFTER_MS,
        )

    def list_objects(self, prefix: str) -> AsyncIterator[ObjectInfo]:
        return self.list_in_pages(prefix, PAGE_OBJECTS)

    async def list_in_pages(self, prefix: str, page_objects: int) -> AsyncIterator[ObjectInfo]:
        """Yields the objects under a prefix, page by page.

        Each request asks for the keys after the previous page's last key. It raises if the store
        ignores that key and repeats a page, because the listing would never end.
        """
        last, may_have_more = "", True
        while may_have_more:
            page = await self._page(prefix, last, page_objects)
            if page and join_key(str(page[-1].object_name)) == last:
                raise UnsupportedByStoreError(
                    f"the listing of {prefix or 'the bucket'} does not get past {last}: the store ignores start-after"
                )
            for listed in page:
                last = join_key(str(listed.object_name))
                yield ObjectInfo(
                    key=last, size_bytes=listed.size or 0, modified_ms=modified_ms(listed)
                )
            may_have_more = len(page) == page_objects

    async def check(self) -> None:
        """Check that the bucket is reachable, creating it if configured to."""
        options = self._options
        if not await self.request(
            "head_bucket", "", lambda client: client.ensure_bucket(create=options.create_bucket)
        ):
            missing = f"bucket {options.bucket} does not exist at {options.endpoint}"
            contradiction = self._client.regions.contradiction
            raise RefusedByStoreError(f"{missing}; {contradiction}" if contradiction else missing)

    async def store_time_ms(self) -> int | None:
        """The store's time, at one-second resolution; None if not reported."""
        return await self.request("head_bucket", "", lambda client: client.time_ms())

    async def surcharges(self, kept_key: str, deleted_key: str) -> Surcharges:
        return await self.request(
            "head_object", kept_key, lambda client: client.surcharges(kept_key)
        )

    async def lifecycle_rules(self, kept_key: str) -> Sequence[LifecycleRule] | None:
        return await self.request(
            "head_object", kept_key, lambda client: client.lifecycle_rules(kept_key)
        )

    async def refuses_damage(self, key: str) -> bool:
        data = b"damaged on its way"
        return await self.request(
            "put_object", key, lambda client: client.refuses_damage(key, data), len(data)
        )

    async def _put(self, key: str, data: Buffer, etag: str | None) -> Written:
        return await self._put_object(
            key, data, lambda client: client.put(key, data, instead_of=etag)
        )

    async def _get_with_etag(self, key: str) -> tuple[bytes, str | None]:
        return await self.request("get_object", key, lambda client: client.get_with_etag(key))

    async def _page(self, prefix: str, start_after: str, page_objects: int) -> list[Object]:
        return await self.request(
            "list_objects",
            prefix,
            lambda client: client.list_page(prefix, start_after, page_objects),
        )

    def _credentials(self) -> object:
        return self._client.credentials()

    async def _run[T](self, operation: str, key: str, call: Callable[[S3Client], T]) -> T:
        try:
            return await self._threads.run(call, self._client)
        except Exception as error:
            raise translated(error, operation, key) from error
