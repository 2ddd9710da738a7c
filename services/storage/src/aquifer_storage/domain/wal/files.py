"""Writes, reads, lists and deletes WAL files."""

import asyncio
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from aquifer_core.cluster_metadata.wal import MAX_WAL_FILE_BYTES, WalFile
from aquifer_core.concurrency.loading_cache import LoadingCache
from aquifer_core.concurrency.transfers import SMALL_BYTES
from aquifer_core.errors import (
    AquiferError,
    CorruptDataError,
    InvalidRequestError,
    PositionOutOfRangeError,
    RemoteResourceNotFoundError,
)
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.ids import TopicIdPartition
from aquifer_core.runtime.limits import WeightedSemaphore
from cachetools import LRUCache

from aquifer_storage.domain.concurrency.cpu_threads import CpuThreads
from aquifer_storage.domain.limits.limited_store import LimitedObjectStore
from aquifer_storage.domain.limits.work_limits import Work, WorkLimits
from aquifer_storage.domain.maintenance.bulk_deleter import BulkDeleter
from aquifer_storage.domain.maintenance.key_usage import KeyReference
from aquifer_storage.domain.ports import KeyRing, ObjectStore, PromptWriter
from aquifer_storage.domain.transform.data_keys import require_ring
from aquifer_storage.domain.transform.envelope import DATA_KEY_BYTES, WrappedKey
from aquifer_storage.domain.wal.format import (
    Footer,
    WalObject,
    cipher_for,
    decode_footer,
    encode,
    encode_footer,
    tail_bytes,
)
from aquifer_storage.domain.wal.keys import WalAddress, WalKeys
from aquifer_storage.domain.wal.outline import Outline

_TAIL_GUESS_BYTES: Final = 64 * 1024
_INLINE_BYTES: Final = 1024 * 1024
"""Smaller ranges are checksummed faster than a thread can be scheduled."""
_ENTRY_OVERHEAD_BYTES: Final = 512
_OUTLINES_BYTES: Final = 32 << 20
_MAX_TOPIC_LENGTH: Final = 249


class WalFiles:
    """The WAL files of a store. Whole files are cached, so all partitions of a file share one GET.

    A file consists of *sections*, each with one partition's batches, and a *footer* that lists them
    and has the wrapped data key if the file is encrypted. Positions count the sections' record
    bytes.

    A backlog may not fit the cache. So each download also leaves an *outline*, the sections'
    positions and checksums. With it, a file that was evicted before it was of much use is read by
    section.
    """

    def __init__(
        self,
        objects: ObjectStore,
        *,
        writer: PromptWriter,
        deleter: BulkDeleter,
        key_prefix: str,
        key_ring: KeyRing | None,
        limits: WorkLimits,
        require_identity: Callable[[], Awaitable[None]],
        cache_bytes: int,
        max_transfers: int,
        require_store: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        # Three views of the same store, each with the rate and concurrency limits of its work.
        self._writing, self._reading, self._verifying = (
            LimitedObjectStore(objects, limits, work)
            for work in (Work.COPY, Work.FETCH, Work.VERIFY)
        )
        # New files go through `writer`, which repeats a slow request. It applies no limits, so
        # `_upload_gate` does.
        self._writer = writer
        self._upload_gate = limits.of(Work.COPY)
        self._deleter = deleter
        self._keys = WalKeys(key_prefix)
        self._ring = key_ring
        # The first check raises unless the store may be changed. The second raises only if this is
        # the wrong store.
        self._require_identity = require_identity
        self._require_store = require_store or require_identity
        self._cache: LoadingCache[WalAddress, WalObject] = LoadingCache(cache_bytes, _weight)
        self._outlines: LRUCache[WalAddress, Outline] = LRUCache(
            _OUTLINES_BYTES, lambda outline: min(outline.memory_bytes, _OUTLINES_BYTES)
        )
        # Small files have their own upload slots, so that they do not wait for large ones.
        self._small_uploads = WeightedSemaphore(max_transfers)
        self._large_uploads = WeightedSemaphore(max_transfers)
        self._downloads = asyncio.Semaphore(max_transfers)
        # Separate from the threads of segment copies, which would delay acknowledgements.
        self._threads = CpuThreads()

    async def put(
        self,
        address: WalAddress,
        sizes: Sequence[tuple[TopicIdPartition, int]],
        data: AsyncIterator[memoryview],
    ) -> None:
        """Stores `data` as a file with sections of the given sizes, and caches it. Idempotent.

        When uploads have to queue, brokers take turns, and a small file does not wait for large
        ones.

        Raises:
            InvalidRequestError: The sizes are invalid, or the file exists with other content.
        """
        key, identity = self._keys.of(address), str(address)
        _check_sections(sizes)
        await self._require_identity()
        size_bytes = sum(size for _, size in sizes)
        uploads = self._small_uploads if size_bytes <= SMALL_BYTES else self._large_uploads
        async with uploads.hold(key=address.file.broker_id):
            sections = await _receive(sizes, data)
            encryption = None
            if self._ring is not None:
                data_key = secrets.token_bytes(DATA_KEY_BYTES)
                encryption = await self._ring.wrap(data_key), cipher_for(identity, data_key)
            if encryption is None and size_bytes <= _INLINE_BYTES:
                stored = encode(identity, sections)
            else:
                stored = await self._threads.run(encode, identity, sections, encryption)
            async with self._upload_gate.request():
                await self._upload_gate.pay(len(stored.data))
                written = await self._writer.create(key, stored.data)
            if not written:
                # The file exists, which is harmless if an earlier request wrote the same records.
                existing = await self._load(address, self._reading)
                if not await self._threads.run(_same_content, stored, existing):
                    raise InvalidRequestError(
                        f"WAL file {address} exists with other content; names must not be reused"
                    )
        self._cache.put(address, stored)

    async def read(self, address: WalAddress, position: int, size: int) -> Buffer:
        """Returns a verified range. Damage to other sections does not affect it."""
        data = None if address in self._cache else await self._by_section(address, position, size)
        if data is None:
            data = await self._from_whole(address, position, size)
        if (outline := self._outlines.get(address)) is not None:
            outline.asked_bytes += size
        return data

    async def _by_section(self, address: WalAddress, position: int, size: int) -> Buffer | None:
        """Reads a range by downloading only the sections that it touches.

        Returns None if the caller should download the whole file instead, which is so if:

        - The file has no outline.
        - Reads have asked for so much of the file that a whole download pays.
        - The range is invalid, or the file is missing or damaged. The whole read reports the error.
        """
        outline = self._outlines.get(address)
        if outline is None or (wanted := outline.range_for(position, size)) is None:
            return None
        try:
            async with self._downloads:
                stored = await self._reading.get(
                    self._keys.of(address), wanted.start, wanted.stop - wanted.start
                )
        except RemoteResourceNotFoundError, PositionOutOfRangeError:
            return None
        if len(stored) <= _INLINE_BYTES:
            return outline.read(position, size, stored)
        return await self._threads.run(outline.read, position, size, stored)

    async def _from_whole(self, address: WalAddress, position: int, size: int) -> Buffer:
        """Reads a range from the cached file, after downloading the whole file if necessary."""

        async def download() -> WalObject:
            stored = await self._load(address, self._reading)
            self._outlines[address] = Outline(stored)
            return stored

        stored = await self._cache.get(address, download)
        try:
            # Decryption, and the checksums of a large range, are too slow for the event loop.
            is_cheap = stored.cipher is None and (stored.is_verified or size <= _INLINE_BYTES)
            if is_cheap:
                return stored.read(position, size)
            return await self._threads.run(stored.read, position, size)
        except CorruptDataError:
            self._cache.forget(address)  # the damage may have occurred in transit
            raise

    async def scan(self, cluster_id: str) -> AsyncIterator[WalFile]:
        """Lists a cluster's files, without their partitions.

        It requires the right store, but not that this database owns the cluster. A rebuild lists
        the files before its database becomes the owner.
        """
        await self._require_store()
        async for info in self._verifying.list_objects(self._keys.of_cluster(cluster_id)):
            if address := self._keys.parse(info.key):
                yield WalFile(
                    id=address.file, size_bytes=info.size_bytes, created_ms=info.modified_ms
                )

    async def describe(
        self, address: WalAddress, *, verify: bool
    ) -> tuple[Footer, list[TopicIdPartition]]:
        """Returns a file's footer, read from the store, and the partitions whose sections are corrupt.

        Without `verify`, only the footer is read and the list is empty.
        """
        if verify:
            stored = await self._load(address, self._verifying)
            return stored.footer, await self._threads.run(_corrupt_partitions, stored)
        size = await self._verifying.size_bytes(self._keys.of(address))
        if size is None:
            raise _not_found(address)
        return await self._footer(address, size), []

    async def delete(self, addresses: Sequence[WalAddress]) -> dict[WalAddress, AquiferError]:
        """Deletes files, and returns why each of the remaining ones was not deleted. Idempotent."""
        await self._require_identity()
        by_key = {self._keys.of(address): address for address in addresses}
        failed = await self._deleter.delete(list(by_key))
        for address in addresses:
            self._cache.forget(address)
            self._outlines.pop(address, None)
        return {by_key[key]: error for key, error in failed.items()}

    async def key_references(self) -> AsyncGenerator[KeyReference]:
        """The `KeySource` of WAL files."""
        async for address, key in self._encrypted():
            yield KeyReference(key_id=key.key_id, kind="wal", object_key=self._keys.of(address))

    async def rewrap(self, key_id: str) -> int:
        """Rewraps with the active key each file's data key that is wrapped with `key_id`.

        Only the footer changes. Returns the number of files that were rewritten.
        """
        await self._require_identity()
        count = 0
        async for address, key in self._encrypted():
            if key.key_id != key_id:
                continue
            ring = self._ring_for(address, key)
            with suppress(RemoteResourceNotFoundError):
                old = await self._load(address, self._verifying)
                if old.cipher is not None:
                    footer = replace(old.footer, key=await ring.wrap(old.cipher.data_key))
                    data = old.data[: footer.body_bytes] + encode_footer(footer)
                    if await self._writing.replace(self._keys.of(address), data, found=old.data):
                        count += 1
        return count

    async def close(self) -> None:
        """Cancels downloads. The store and the key ring stay open."""
        await self._cache.close()
        self._threads.close()

    async def _encrypted(self) -> AsyncIterator[tuple[WalAddress, WrappedKey]]:
        """Yields the address and wrapped data key of every encrypted file of all clusters."""
        async for info in self._verifying.list_objects(self._keys.root):
            if address := self._keys.parse(info.key):
                try:
                    footer = await self._footer(address, info.size_bytes)
                except RemoteResourceNotFoundError:
                    continue
                if footer.key is not None:
                    yield address, footer.key

    async def _footer(self, address: WalAddress, size: int) -> Footer:
        key, start = self._keys.of(address), max(0, size - _TAIL_GUESS_BYTES)
        tail = await self._verifying.get(key, start)
        if (missing := tail_bytes(str(address), tail) - len(tail)) > 0:
            start = max(0, start - missing)
            tail = await self._verifying.get(key, start)
        return decode_footer(str(address), tail, start + len(tail))

    async def _load(self, address: WalAddress, objects: ObjectStore) -> WalObject:
        """Downloads a whole file through `objects`, parses its footer, and unwraps any data key."""
        try:
            async with self._downloads:
                data = await objects.get(self._keys.of(address))
        except RemoteResourceNotFoundError as error:
            raise _not_found(address) from error
        footer = decode_footer(str(address), data, len(data))
        if footer.key is None:
            return WalObject(data, footer, None)
        data_key = await self._ring_for(address, footer.key).unwrap(footer.key)
        return WalObject(data, footer, cipher_for(footer.identity, data_key))

    def _ring_for(self, address: WalAddress, key: WrappedKey) -> KeyRing:
        return require_ring(self._ring, key, f"WAL file {address}")


def _check_sections(sizes: Sequence[tuple[TopicIdPartition, int]]) -> None:
    # An empty section would share its position, and so its nonce, with the next.
    if not sizes or any(size <= 0 for _, size in sizes):
        raise InvalidRequestError("a WAL file needs at least one section, and none may be empty")
    if sum(size for _, size in sizes) > MAX_WAL_FILE_BYTES:
        raise InvalidRequestError(f"a WAL file is limited to {MAX_WAL_FILE_BYTES} bytes")
    if any(len(partition.topic) > _MAX_TOPIC_LENGTH for partition, _ in sizes):
        raise InvalidRequestError(f"a topic name is limited to {_MAX_TOPIC_LENGTH} characters")


async def _receive(
    sizes: Sequence[tuple[TopicIdPartition, int]], data: AsyncIterator[memoryview]
) -> list[tuple[TopicIdPartition, list[memoryview]]]:
    """Splits a stream into sections of the given sizes, each as a list of views without copying.

    Raises:
        InvalidRequestError: The stream is shorter or longer than the sections together.
    """
    sections = []
    # `start` and `end` bound the current section, relative to the current piece of the stream.
    piece, start = memoryview(b""), 0
    for partition, size in sizes:
        pieces, end = [], start + size
        # While the section reaches past this piece, take the piece's rest and go to the next piece.
        while end > len(piece):
            if start < len(piece):
                pieces.append(piece[start:])
            start, end = 0, end - len(piece)
            if not (piece := await anext(data, memoryview(b""))):
                raise InvalidRequestError("the WAL file is shorter than its sections")
        pieces.append(piece[start:end])
        sections.append((partition, pieces))
        start = end
    if start < len(piece) or await anext(data, None) is not None:
        raise InvalidRequestError("the WAL file is longer than its sections")
    return sections


def _same_content(left: WalObject, right: WalObject) -> bool:
    partitions, others = ([s.partition for s in file.footer.sections] for file in (left, right))
    return partitions == others and all(
        bytes(left.section(index)) == bytes(right.section(index)) for index in range(len(others))
    )


def _corrupt_partitions(stored: WalObject) -> list[TopicIdPartition]:
    corrupt = []
    for index, section in enumerate(stored.footer.sections):
        try:
            stored.section(index)
        except CorruptDataError:
            corrupt.append(section.partition)
    return corrupt


def _weight(stored: WalObject) -> int:
    return len(stored.data) + _ENTRY_OVERHEAD_BYTES * (1 + len(stored.footer.sections))


def _not_found(address: WalAddress) -> RemoteResourceNotFoundError:
    return RemoteResourceNotFoundError(f"WAL file {address} is not in the store")
