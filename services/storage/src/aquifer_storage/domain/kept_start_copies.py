"""Copies the kept starts from the database to the bucket, so that no rebuild changes them.

A partition's kept start is the offset below which its deleted records are erased. The copies are
numbered. A process picks its copy's number first, one above the highest that it knows, and only
then exports the kept starts from the database. The copy counts as saved only if it is the newest
after the write. So the newest copy has everything that any process was told is saved.
"""

import asyncio
import gzip
import hashlib
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable

import structlog
from aquifer_core.errors import RemoteResourceNotFoundError

from aquifer_storage.domain.cluster_manifests import ClusterManifests
from aquifer_storage.domain.ports import ObjectStore

logger = structlog.get_logger(__name__)


class KeptStartCopies:
    """Writes and reads the copies.

    `export` yields the cluster's id with each page, and is None without a metadata service.
    """

    def __init__(
        self,
        objects: ObjectStore,
        key_prefix: str,
        require_identity: Callable[[], Awaitable[None]],
        export: Callable[[], AsyncIterator[tuple[str, bytes]]] | None,
    ) -> None:
        self._copies = ClusterManifests(objects, key_prefix, require_identity, "kept-starts")
        self._export = export
        self._saving = asyncio.Lock()
        self._sequence = 0  # The highest number of a copy that this process knows.
        self._saved = b""  # The digest of the last saved copy.

    async def save(self) -> None:
        """Returns once the bucket has the kept starts as they are now in the database.

        If they are unchanged since this object's last save, it makes no request to the store.
        Without a metadata service it does nothing.

        Raises:
            AquiferError: The bucket may lack the current kept starts.
        """
        async with self._saving:
            while self._export is not None:
                cluster_id, gzipped_pages = "", []
                async for cluster_id, page in self._export():  # noqa: B007
                    gzipped_pages.append(
                        # The fixed `mtime` gives equal pages equal bytes, as the digest requires.
                        await asyncio.to_thread(gzip.compress, page + b"\n", 1, mtime=0)
                    )
                data = b"".join(gzipped_pages)
                if not data:
                    return
                digest = hashlib.sha256(cluster_id.encode() + data).digest()
                if digest == self._saved:
                    return
                if await self._copies.put(cluster_id, self._sequence + 1, data):
                    self._sequence, self._saved = self._sequence + 1, digest
                    return
                # The number was taken, or a newer copy exists. Export again under a higher number.
                self._sequence = max(each.sequence for each in await self._copies.stored())

    async def pages(self) -> AsyncIterator[tuple[str, bytes]]:
        """Yields the pages of all clusters' copies, the oldest first."""
        for copy in sorted(await self._copies.stored(), key=lambda e: (e.modified_ms, e.sequence)):
            try:
                data = await self._copies.get(copy.cluster_id, copy.sequence)
                content = await asyncio.to_thread(gzip.decompress, data)
            except (RemoteResourceNotFoundError, OSError, EOFError, zlib.error) as error:
                logger.warning("kept_starts_unreadable", sequence=copy.sequence, error=str(error))
                continue
            for page in content.splitlines():
                yield copy.cluster_id, page
