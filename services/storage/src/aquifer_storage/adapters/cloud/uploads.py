"""Emulates S3's multipart uploads on Google Cloud Storage and Azure.

An upload is a folder `_aquifer/parts/<SHA-256 of the key>/<id>/`. It is open while a *marker*
object in that folder exists, so any process can find the upload and abort it. Google's parts are
objects in that folder. Azure's are uncommitted blocks, which Azure itself drops after a week.
"""

import hashlib
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import Final, Protocol
from uuid import uuid4

import structlog
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.errors import AquiferError, RemoteResourceNotFoundError
from aquifer_core.formats.batches.checksum import Buffer

from aquifer_storage.adapters.cloud.client import CloudClient
from aquifer_storage.adapters.s3.errors import PreconditionFailedByStoreError, UploadGoneError
from aquifer_storage.domain.object_key import INTERNAL_FOLDER
from aquifer_storage.domain.ports import ObjectStore

logger = structlog.get_logger(__name__)


_MARKER: Final = "open"
"""Holds the key of the object."""


class CloudRequests(ObjectStore, Protocol):
    """A store that also passes requests to its client."""

    async def request[T](
        self, operation: str, key: str, call: Callable[[CloudClient], T], sent_bytes: int = 0
    ) -> T:
        """Make a request, with retries until the timeout."""


class CloudUpload:
    """One upload; implements `domain.ports.ObjectUpload`."""

    def __init__(self, store: CloudRequests, key: str, folder: str) -> None:
        self._store = store
        self._key = key
        self._folder = folder
        self._part_keys: dict[int, str] = {}

    async def put_part(self, number: int, data: Buffer) -> None:
        """Writes part `number`. If the upload has been aborted, it removes the part again and raises."""
        part_key = f"{self._folder}{number:05}"
        await self._store.request(
            "upload_part",
            self._key,
            lambda client: client.put_part(self._key, part_key, data),
            len(data),
        )
        # An abort deletes the marker first, and then lists the parts. Checking the marker after the
        # write therefore ensures that either this call or the abort deletes the part.
        if not await self._is_open():
            await self._store.delete([part_key])
            raise self._gone()
        self._part_keys[number] = part_key

    async def complete(self) -> bool:
        """Joins the parts into the object, and returns False if the object already existed.

        It then aborts the upload, which deletes the marker and the parts.
        """
        if not await self._is_open():
            raise self._gone()
        is_made = await self._join()
        try:
            await self.abort()
        except AquiferError as error:  # The sweep of uploads deletes what is left.
            logger.warning("upload_parts_left", key=self._key, error=error.message)
        return is_made

    async def abort(self) -> None:
        await self._store.delete([self._folder + _MARKER])
        keys = [info.key async for info in self._store.list_objects(self._folder)]
        await gather_all(self._store.delete([key]) for key in keys)

    async def _join(self) -> bool:
        """Joins the parts in order, and returns whether this call has created the object.

        Missing parts mean that the upload was aborted, unless the object exists by now.
        """
        part_keys = [self._part_keys[number] for number in sorted(self._part_keys)]
        try:
            await self._store.request(
                "complete_upload", self._key, lambda client: client.join(self._key, part_keys)
            )
        except PreconditionFailedByStoreError:
            return False
        except UploadGoneError, RemoteResourceNotFoundError:
            if await self._store.size_bytes(self._key) is None:
                raise self._gone() from None
            return False
        return True

    async def _is_open(self) -> bool:
        return await self._store.size_bytes(self._folder + _MARKER) is not None

    def _gone(self) -> UploadGoneError:
        return UploadGoneError(f"the upload of {self._key} was aborted")


class CloudUploads:
    """The uploads below one key prefix."""

    def __init__(self, store: CloudRequests, key_prefix: str) -> None:
        self._store = store
        self._root = f"{key_prefix}{INTERNAL_FOLDER}parts/"

    async def start(self, key: str) -> CloudUpload:
        folder = f"{self._folder_of(key)}{uuid4().hex}/"
        await self._store.put(folder + _MARKER, key.encode())
        return CloudUpload(self._store, key, folder)

    async def abort(self, key: str) -> int:
        """Abort all unfinished uploads of a key; return the count."""
        listed = self._store.list_objects(self._folder_of(key))
        folders = {info.key.rpartition("/")[0] + "/" async for info in listed}
        for folder in folders:
            await CloudUpload(self._store, key, folder).abort()
        return len(folders)

    async def keys(self, prefix: str) -> AsyncIterator[str]:
        """Keys under a prefix that have an open upload."""
        async for info in self._store.list_objects(self._root):
            key = None
            if info.key.endswith(f"/{_MARKER}"):  # A marker's content is the key being uploaded.
                with suppress(RemoteResourceNotFoundError):  # The upload has just ended.
                    key = (await self._store.get(info.key)).decode(errors="replace")
            if key is not None and key.startswith(prefix):
                yield key

    def _folder_of(self, key: str) -> str:
        return f"{self._root}{hashlib.sha256(key.encode()).hexdigest()}/"
