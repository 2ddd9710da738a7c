"""Reads all manifests of a store as fast as a rebuild needs them."""

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import Final

from aquifer_storage.domain.manifest.store import ManifestStore, StoredManifest
from aquifer_storage.domain.object_key import ObjectKeys
from aquifer_storage.domain.ports import ObjectStore

_AHEAD: Final = 768
"""More than the manifests in one page of a listing, so that reads continue while the next page is requested."""


class BulkListing:
    """Lists manifests over extra connections, so that a listing takes none from consumers.

    Only one listing at a time gets extra connections. A concurrent one uses the shared client.
    """

    def __init__(
        self, objects: ObjectStore, keys: ObjectKeys, open_store: Callable[[], ObjectStore]
    ) -> None:
        """`open_store` returns another client of the same store."""
        self._manifests = ManifestStore(objects, keys, cache_bytes=1)
        self._keys = keys
        self._open_store = open_store
        self._is_busy = False

    async def list(self, prefix: str) -> AsyncGenerator[StoredManifest]:
        """Yields every manifest whose key begins with a prefix, in the order of keys.

        Raises:
            CorruptSegmentError: Some manifests are corrupt. It is raised after the others were
                yielded.
        """
        if self._is_busy:  # Another listing has the extra connections.
            async with aclosing(self._manifests.list(prefix)) as listing:
                async for stored in listing:
                    yield stored
            return
        objects = self._open_store()
        self._is_busy = True
        try:
            # The shared client lists the keys, and the extra client reads the manifests.
            reader = ManifestStore(objects, self._keys, cache_bytes=1)
            async with aclosing(self._manifests.list(prefix, reader, _AHEAD)) as listing:
                async for stored in listing:
                    yield stored
        finally:
            self._is_busy = False
            await objects.close()
