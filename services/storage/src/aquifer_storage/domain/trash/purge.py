"""Erases segments from the trash, when their time is up or an operator asks.

A purge and a restore both begin by creating a mark at the segment's manifest key, so only one of them gets the data.
"""

import asyncio
import math
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Final

import structlog
from aquifer_core.concurrency.fan_out import in_order
from aquifer_core.errors import (
    AquiferError,
    CorruptSegmentError,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.ports import Clock

from aquifer_storage.domain.manifest.codec import decode_manifest, encode_abandoned, restored_as
from aquifer_storage.domain.manifest.store import ManifestStore
from aquifer_storage.domain.object_key import ObjectKeys, keys_of_manifest
from aquifer_storage.domain.ports import ObjectStore, StoreClock
from aquifer_storage.domain.trash.entries import TrashEntries, TrashEntry

logger = structlog.get_logger(__name__)

_AT_ONCE: Final = 128
"""Several times the requests that deletions may make at once, so that the waiting ones fill bulk requests."""
_LOOK_AGAIN_MS: Final = 3_600_000
"""Entries of another process that has died are found within this time."""
_RESTORE_TAKES_MS: Final = 3_600_000
_MARK: Final = encode_abandoned("erased from the trash")


class TrashPurge:
    """Erases entries with their data. Any number of processes may do so in one store."""

    def __init__(
        self, objects: ObjectStore, store_clock: StoreClock, keys: ObjectKeys, clock: Clock
    ) -> None:
        self._objects = objects
        self._store_clock = store_clock
        self._keys = keys
        self._entries = TrashEntries(objects, keys)
        self._clock = clock
        self._due_ms: float = 0
        self._rests_until_s = -math.inf
        self._repairing = asyncio.Lock()
        self._has_repaired = False

    async def repair_pins(self) -> None:
        """Pins the data of all restored segments, once per process.

        A replica of the bucket can have their manifests without the pins.
        """
        async with self._repairing:
            if self._has_repaired:
                return
            manifests = ManifestStore(self._objects, self._keys, cache_bytes=1)
            async with aclosing(manifests.restored()) as restored:
                async for stored in restored:
                    origin = self._keys.of(stored.manifest.data_metadata)
                    await self._entries.repair_pin(origin, self._keys.of(stored.manifest.metadata))
            self._has_repaired = True

    def expect(self, entry: TrashEntry) -> None:
        """Notes when an entry is due."""
        self._due_ms = min(self._due_ms, entry.kept_until_ms)

    async def erase_due(self) -> int:
        """Erases what is due by this process's clock and by the store's, and returns the number of
        segments.

        It makes no request until an entry that it knows is due. After a pass it rests a millisecond
        for each entry, so that the listings of a large trash stay rare.

        Raises:
            AquiferError: A request failed. The other entries were tried.
        """
        now_ms = self._clock.now_ms()
        if now_ms < self._due_ms or self._clock.monotonic_s() < self._rests_until_s:
            return 0
        self._due_ms, waiting = now_ms + _LOOK_AGAIN_MS, 0

        async def due() -> AsyncIterator[TrashEntry]:
            nonlocal waiting
            store_ms: int | None = None
            async for entry in self._entries.of_topic():
                if entry.kept_until_ms <= now_ms:
                    store_ms = store_ms or await self._store_clock.store_time_ms() or now_ms
                    if entry.modified_ms + entry.keep_ms <= store_ms:
                        yield entry
                        continue
                waiting += 1
                self.expect(entry)

        try:
            return (await self.erase(due(), awaits_restores=True))[0]
        except BaseException:
            self._due_ms = 0
            raise
        finally:
            self._rests_until_s = self._clock.monotonic_s() + waiting / 1000

    async def erase(
        self, entries: AsyncIterator[TrashEntry], *, awaits_restores: bool = False
    ) -> tuple[int, int]:
        """Erases entries now. Returns the number of segments whose data is gone, and their bytes.

        Args:
            awaits_restores: Leave for a while those whose restore has begun.

        Raises:
            AquiferError: A request failed. The other entries were tried.
        """

        async def attempt(entry: TrashEntry) -> TrashEntry | AquiferError | None:
            try:
                return entry if await self._erase(entry, awaits_restores) else None
            except AquiferError as error:
                return error

        await self.repair_pins()
        segments = stored_bytes = 0
        failure: AquiferError | None = None
        async with aclosing(in_order(entries, attempt, _AT_ONCE)) as results:
            async for result in results:
                if isinstance(result, AquiferError):
                    failure = result
                elif result is not None:
                    segments, stored_bytes = segments + 1, stored_bytes + result.stored_bytes
        if segments:
            logger.info("trash_erased", segments=segments, stored_bytes=stored_bytes)
        if failure is not None:
            raise failure
        return segments, stored_bytes

    async def _erase(self, entry: TrashEntry, awaits_restores: bool) -> bool:
        keys, own_keys = entry.keys, self._entries.all_keys_of(entry)
        if entry.is_pinned and await self._entries.other_holder(keys):
            await self._objects.delete(own_keys)
            return False
        is_marked = await self._objects.create(keys.manifest, _MARK)
        if not (is_unwanted := is_marked or await self._is_unwanted(entry, awaits_restores)):
            if is_unwanted is False:
                await self._objects.delete(own_keys)
            return False
        if entry.was_restored:
            _, _, manifest = await self._entries.read(entry)
            origin = manifest and self._keys.of(manifest.data_metadata)
            data_keys = await self._entries.held_keys(origin, keys) if origin else []
        else:
            pins = [self._entries.pin_of(keys)] if entry.is_pinned or not is_marked else []
            data_keys = [keys.log, keys.indexes, *pins]
        await self._objects.delete([*data_keys, *own_keys, keys.manifest])
        return bool(data_keys)

    async def _is_unwanted(self, entry: TrashEntry, awaits_restores: bool) -> bool | None:
        """Whether a segment that has an object at its manifest key may be erased; None if it is too early to say."""
        key = entry.keys.manifest
        try:
            data = await self._objects.get(key)
            if decode_manifest(data, key) is not None:
                return False  # The deletion was interrupted, or the manifest was put back.
        except RemoteResourceNotFoundError:
            return None
        except CorruptSegmentError, PreconditionError:
            return False
        if (target := restored_as(data)) is None:
            return True
        if await self._entries.is_live_or_trashed(keys_of_manifest(self._keys.prefix + target)):
            return False
        is_abandoned = self._clock.now_ms() > entry.kept_until_ms + _RESTORE_TAKES_MS
        return is_abandoned or not awaits_restores or None
