"""S3 multipart uploads."""

from collections.abc import AsyncIterator
from contextlib import suppress

from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.formats.batches.checksum import Buffer

from aquifer_storage.adapters.http_store import HttpObjectStore
from aquifer_storage.adapters.s3.client import S3Client
from aquifer_storage.adapters.s3.errors import (
    PreconditionFailedByStoreError,
    RefusedByStoreError,
    UnsupportedByStoreError,
    UploadGoneError,
)
from aquifer_storage.adapters.s3.writes import WrittenPart


class S3Upload:
    """A multipart upload; implements `domain.ports.ObjectUpload`."""

    def __init__(self, store: HttpObjectStore[S3Client], key: str, upload_id: str) -> None:
        self._store = store
        self._key = key
        self._id = upload_id
        self._parts: dict[int, WrittenPart] = {}

    async def put_part(self, number: int, data: Buffer) -> None:
        self._parts[number] = await self._store.request(
            "upload_part",
            self._key,
            lambda client: client.put_part(self._key, self._id, number, data),
            len(data),
        )

    async def complete(self) -> bool:
        """Completes the upload unless the key exists, and returns whether this call created it."""
        try:
            await self._complete(replace=False)
        except PreconditionFailedByStoreError:
            return False
        except UnsupportedByStoreError:
            # Without conditional writes, the best option is to check first.
            if await self._store.size_bytes(self._key) is not None:
                return False
            await self._complete(replace=True)
        except UploadGoneError:
            # An earlier attempt may have succeeded and lost its response. If the object exists,
            # the caller compares its size with the uploaded size.
            if await self._store.size_bytes(self._key) is None:
                raise
            return False
        return True

    async def _complete(self, *, replace: bool) -> None:
        parts = list(self._parts.values())
        await self._store.request(
            "complete_upload",
            self._key,
            lambda client: client.complete_upload(self._key, self._id, parts, replace=replace),
        )

    async def abort(self) -> None:
        with suppress(UploadGoneError, RemoteResourceNotFoundError):
            await self._store.request(
                "abort_upload", self._key, lambda client: client.abort_upload(self._key, self._id)
            )


async def upload_keys(store: HttpObjectStore[S3Client], prefix: str) -> AsyncIterator[str]:
    """Yields the keys under a prefix that have an incomplete upload."""
    is_empty = True
    async for key in _listed_keys(store, prefix):
        is_empty = False
        yield key
    if is_empty and prefix:
        # An empty listing proves nothing, because MinIO treats the prefix as a whole key. So list
        # all uploads and filter them here. If a policy forbids that listing, yield nothing.
        with suppress(RefusedByStoreError):
            async for key in _listed_keys(store, ""):
                if key.startswith(prefix):
                    yield key


async def _listed_keys(store: HttpObjectStore[S3Client], prefix: str) -> AsyncIterator[str]:
    """Yields the keys of the incomplete uploads that the store lists for a prefix, page by page."""
    after = ""
    while True:
        page = await store.request(
            "list_uploads",
            prefix,
            lambda client: client.uploads_page(prefix, after),  # noqa: B023
        )
        for key in page.keys:
            yield key
        # A page that does not get past `after` would be requested again forever.
        if not page.is_truncated or not page.keys or page.keys[-1] <= after:
            return
        after = page.keys[-1]
