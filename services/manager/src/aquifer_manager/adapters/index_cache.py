"""On-disk LRU cache of remote segment indexes (Kafka's RemoteIndexCache).

One file per index, `<start offset>_<segment id><suffix>`: the index's bytes and their CRC-32C in 4
bytes. Files are written atomically by rename. The checksum is verified on every read, and a corrupt
file is fetched again.
"""

import asyncio
import os
from collections import OrderedDict
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

import structlog
from aquifer_core.concurrency.shielding import shielded
from aquifer_core.errors import CorruptIndexError, ErrorReason, RemoteResourceNotFoundError
from aquifer_core.formats.batches.checksum import crc32c
from aquifer_core.formats.indexes import transaction_index
from aquifer_core.formats.indexes.offset_index import OffsetIndex
from aquifer_core.formats.indexes.time_index import TimeIndex
from aquifer_core.ports import RemoteStorageManager
from aquifer_core.segment import IndexType, RemoteLogSegmentMetadata

logger = structlog.get_logger(__name__)

_DIRECTORY_NAME: Final = "remote-log-index-cache"
_CRC_BYTES: Final = 4
_SUFFIXES: Final = {
    IndexType.OFFSET: ".index",
    IndexType.TIMESTAMP: ".timeindex",
    IndexType.TRANSACTION: ".txnindex",
    IndexType.PRODUCER_SNAPSHOT: ".snapshot",
}


class DiskIndexCache:
    """Fetches and caches whole indexes; implements `IndexSource`.

    Concurrent requests for an index share one fetch, which continues if they are cancelled. Failures are not
    cached. Eviction only unlinks, so open readers are unaffected.
    """

    def __init__(
        self,
        storage: RemoteStorageManager,
        directory: Path,
        *,
        max_bytes: int,
        max_entries: int | None = None,
    ) -> None:
        """The cache is a folder in `directory`. `max_entries` limits the number of files; None means no limit."""
        self._storage = storage
        self._directory = directory / _DIRECTORY_NAME
        self._max_bytes = max_bytes
        self._max_entries = max_entries
        # File name -> size in bytes, least recently used first.
        self._sizes: OrderedDict[str, int] = OrderedDict()
        self._loads: dict[str, asyncio.Task[bytes]] = {}  # File name -> its fetch in progress.
        self.total_bytes = 0

    async def __aenter__(self) -> Self:
        for name, size_bytes in await asyncio.to_thread(self._scan):
            self._sizes[name] = size_bytes
            self.total_bytes += size_bytes
        await self._evict()
        return self

    async def __aexit__(self, *_: object) -> None:
        loads = list(self._loads.values())
        for load in loads:
            load.cancel()
        if loads:
            await asyncio.wait(loads)

    def __len__(self) -> int:
        return len(self._sizes)

    async def index(self, metadata: RemoteLogSegmentMetadata, index_type: IndexType) -> bytes:
        """Returns a segment's index from the cache, or fetches it if it is absent or unreadable."""
        name = f"{metadata.start_offset:020d}_{metadata.segment_id.id}{_SUFFIXES[index_type]}"
        if name in self._sizes:
            self._sizes.move_to_end(name)
            if (data := await asyncio.to_thread(self._read, name)) is not None:
                return data
            self.total_bytes -= self._sizes.pop(name, 0)
        load = self._loads.get(name)
        if load is None:
            load = asyncio.create_task(self._load(name, metadata, index_type), name=f"load {name}")
            self._loads[name] = load
            load.add_done_callback(lambda done: self._loaded(name, done))
        return await shielded(load)

    async def _load(
        self, name: str, metadata: RemoteLogSegmentMetadata, index_type: IndexType
    ) -> bytes:
        """Fetches an index from storage, verifies it, caches it and returns it.

        A transaction index that does not exist counts as empty.
        """
        try:
            data = await self._storage.fetch_index(metadata, index_type)
        except RemoteResourceNotFoundError as error:
            is_absent = error.reason is ErrorReason.INDEX_NOT_FOUND
            is_optional = index_type is IndexType.TRANSACTION
            if not (is_absent and is_optional):
                raise
            data = b""
        _verify(data, index_type, metadata.start_offset)
        try:
            await asyncio.to_thread(self._write, name, data)
        except OSError as error:
            # A full disk must not stop reads; the next one fetches again.
            logger.warning("index_not_cached", name=name, error=str(error))
            return data
        self._sizes[name] = len(data) + _CRC_BYTES
        self.total_bytes += self._sizes[name]
        await self._evict()
        return data

    def _loaded(self, name: str, load: asyncio.Task[bytes]) -> None:
        self._loads.pop(name, None)
        if not load.cancelled():
            # Waiters get the error; avoid asyncio's "never retrieved" warning if there are none.
            load.exception()

    async def _evict(self) -> None:
        """Deletes the least recently used files until the cache is within its limits."""
        names = []
        while self.total_bytes > self._max_bytes or (
            self._max_entries is not None and len(self._sizes) > self._max_entries
        ):
            name, size_bytes = self._sizes.popitem(last=False)
            self.total_bytes -= size_bytes
            names.append(name)
        if names:
            await asyncio.to_thread(self._unlink, names)

    def _scan(self) -> list[tuple[str, int]]:
        """Lists existing files, least recently used first, and deletes partial ones."""
        self._directory.mkdir(parents=True, exist_ok=True)
        files = []
        for entry in os.scandir(self._directory):
            if entry.name.endswith(tuple(_SUFFIXES.values())):
                status = entry.stat()
                files.append((status.st_mtime_ns, entry.name, status.st_size))
            elif entry.name.endswith(".tmp"):
                Path(entry.path).unlink()
        return [(name, size_bytes) for _, name, size_bytes in sorted(files)]

    def _read(self, name: str) -> bytes | None:
        """Returns the index in a cached file, or None if the file is missing, corrupt or unreadable."""
        path = self._directory / name
        try:
            content = path.read_bytes()
            # The next process restores the order of use from this timestamp. Nothing else needs it.
            with suppress(OSError):
                os.utime(path)
        except FileNotFoundError:
            return None
        except OSError as error:
            logger.warning("cached_index_not_read", name=name, error=str(error))
            return None
        data, stored_crc = content[:-_CRC_BYTES], content[-_CRC_BYTES:]
        if len(content) < _CRC_BYTES or crc32c(data).to_bytes(_CRC_BYTES, "big") != stored_crc:
            logger.warning("cached_index_is_corrupt", name=name)
            self._unlink([name])
            return None
        return data

    def _write(self, name: str, data: bytes) -> None:
        """Writes an index with its checksum to a temporary file, and renames that into place."""
        path = self._directory / name
        partial = path.with_name(f"{name}.tmp")
        try:
            partial.write_bytes(data + crc32c(data).to_bytes(_CRC_BYTES, "big"))
            partial.replace(path)
        except OSError:
            # A partial file would keep a full disk full.
            self._unlink([partial.name])
            raise

    def _unlink(self, names: list[str]) -> None:
        """Deletes files, best effort. Leftovers use space until the next start."""
        for name in names:
            try:
                (self._directory / name).unlink(missing_ok=True)
            except OSError as error:
                logger.warning("cached_index_not_deleted", name=name, error=str(error))


def _verify(data: bytes, index_type: IndexType, start_offset: int) -> None:
    """Refuses an index that Kafka would refuse to open.

    Raises:
        CorruptIndexError: The index is corrupt in the store, or its type is not cached.
    """
    match index_type:
        case IndexType.OFFSET:
            OffsetIndex(data, start_offset).verify_entries()
        case IndexType.TIMESTAMP:
            TimeIndex(data, start_offset).verify_entries()
        case IndexType.TRANSACTION:
            transaction_index.sanity_check(data, start_offset)
        case IndexType.PRODUCER_SNAPSHOT:
            pass  # its reader verifies it
        case _:
            raise CorruptIndexError(f"{index_type.name} indexes are not cached")
