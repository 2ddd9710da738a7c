"""Erases segments from the trash, when their time is up or an operator asks.

An *entry* is the trash's object for one deleted segment. A restored segment uses the data objects
of a deleted one, its *origin*, and a *pin* in the trash protects that data.

A purge and a restore both begin by creating a *mark*, a small object at the segment's manifest key,
so only one of them gets the data.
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
        # The wall-clock time at which `erase_due` must next list the trash.
        self._due_ms: float = 0
        # The monotonic time before which `erase_due` lists nothing, even if an entry is due.
        self._rests_until_s = -math.inf
        # These two make `repair_pins` run only once.
        self._repairing = asyncio.Lock()
        self._has_repaired = False

    async def repair_pins(self) -> None:
        """Pins the data of all restored segments, once per process.

        A replica of the bucket can have the manifests of restored segments without their pins.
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
        """Erases the entries whose time is up, and returns the number of segments erased.

        Each pass lists the whole trash, so most calls return at once. A pass is made only when a
        known entry is due, or an hour has gone by since the last pass. Passes are also at least one
        millisecond apart for each entry that stayed, so that a large trash is listed rarely.

        Raises:
            AquiferError: A request failed. The other entries were still tried.
        """
        now_ms = self._clock.now_ms()
        if now_ms < self._due_ms or self._clock.monotonic_s() < self._rests_until_s:
            return 0
        self._due_ms, not_due_count = now_ms + _LOOK_AGAIN_MS, 0

        async def due() -> AsyncIterator[TrashEntry]:
            """Yields the entries that are due both by this process's clock and by the store's.

            It counts the other entries, and notes when the first of them will be due.
            """
            nonlocal not_due_count
            store_ms: int | None = None
            async for entry in self._entries.of_topic():
                if entry.kept_until_ms <= now_ms:
                    # Ask for the store's time once. Use this process's time if it reports none.
                    store_ms = store_ms or await self._store_clock.store_time_ms() or now_ms
                    if entry.modified_ms + entry.keep_ms <= store_ms:
                        yield entry
                        continue
                not_due_count += 1
                self.expect(entry)

        try:
            return (await self.erase(due(), awaits_restores=True))[0]
        except BaseException:
            self._due_ms = 0  # The pass is incomplete, so the next call must list again.
            raise
        finally:
            self._rests_until_s = self._clock.monotonic_s() + not_due_count / 1000

    async def erase(
        self, entries: AsyncIterator[TrashEntry], *, awaits_restores: bool = False
    ) -> tuple[int, int]:
        """Erases entries now. Returns the number of segments whose data is gone, and their bytes.

        Args:
            awaits_restores: Skip an entry whose restore has begun, for up to an hour after it is
                due.

        Raises:
            AquiferError: A request failed. The other entries were still tried.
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
        """Erases one entry with its segment's data, and returns whether any data was deleted.

        It claims the data by creating the purge's mark at the segment's manifest key. If an object
        is already there, `_is_unwanted` judges that object. There are three outcomes:

        - The data is unwanted. The data, the entry and the mark are deleted.
        - A live or restored segment still uses the data. Only the entry is deleted.
        - It is too early to tell. Nothing is deleted, and a later pass tries again.
        """
        keys, entry_keys = entry.keys, self._entries.all_keys_of(entry)
        if entry.is_pinned and await self._entries.other_holder(keys):
            await self._objects.delete(entry_keys)
            return False
        has_created_mark = await self._objects.create(keys.manifest, _MARK)
        if not (may_erase := has_created_mark or await self._is_unwanted(entry, awaits_restores)):
            if may_erase is False:  # None means undecided, so the entry stays.
                await self._objects.delete(entry_keys)
            return False
        if entry.was_restored:
            # The segment had itself been restored, so its data is its origin's.
            _, _, manifest = await self._entries.read(entry)
            origin = manifest and self._keys.of(manifest.data_metadata)
            data_keys = await self._entries.held_keys(origin, keys) if origin else []
        else:
            # A pin can exist if the listing showed one, or if a restore may have left the mark.
            pins = [self._entries.pin_of(keys)] if entry.is_pinned or not has_created_mark else []
            data_keys = [keys.log, keys.indexes, *pins]
        await self._objects.delete([*data_keys, *entry_keys, keys.manifest])
        return bool(data_keys)

    async def _is_unwanted(self, entry: TrashEntry, awaits_restores: bool) -> bool | None:
        """Decides, from the object found at a segment's manifest key, whether its data may be erased.

        Returns:
            True if the data may be erased, False if it must stay, and None if it is too early to
            tell.
        """
        key = entry.keys.manifest
        try:
            data = await self._objects.get(key)
            if decode_manifest(data, key) is not None:
                return False  # The deletion was interrupted, or the manifest was put back.
        except RemoteResourceNotFoundError:
            return None  # The object has just been deleted.
        except CorruptSegmentError, PreconditionError:
            return False  # An unreadable object may be a manifest.
        if (target := restored_as(data)) is None:
            return True  # It is the mark of a purge or of a failed copy.
        if await self._entries.is_live_or_trashed(keys_of_manifest(self._keys.prefix + target)):
            return False  # It is the mark of a completed restore.
        # A restore has written its mark, but not its manifest. The result is True if that restore
        # is over an hour late or the caller does not wait for restores, and otherwise None.
        is_restore_abandoned = self._clock.now_ms() > entry.kept_until_ms + _RESTORE_TAKES_MS
        return is_restore_abandoned or not awaits_restores or None
