"""Deletes the WAL files and mirror objects of coordinated topics, a whole WAL epoch at a time.

A WAL epoch is *free* once none of its files can be committed any more, and no partition uses it.
`EpochUse` is a snapshot from the database that tells which epochs are free. Mirror objects are the
journal's copy in the bucket. This is rule J6 of docs/internals/coordinator.md.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import cache, partial
from typing import Final, Protocol

import structlog
from aquifer_core.cluster_metadata.wal import WalFile, WalFileId
from aquifer_core.journal.logs import wal_namespace
from aquifer_core.journal.store import EpochUse, MirrorObject
from aquifer_core.ports import Clock

from aquifer_manager.domain.wal_deletions import Deletions

logger = structlog.get_logger(__name__)

_LISTED_PER_S: Final = 100
"""Spaces the listings, so that their average cost does not grow with the cluster."""
_UNCHANGED_PAUSE_S: Final = 60.0
"""The pause between listings while the epochs in use are unchanged. Nothing more can be deleted,
but new uploads must be counted.
"""
_MAX_KNOWN_FILES: Final = 200_000
"""Bounds a listing to about 80 MB. A broker that uploads 50 files a second keeps half a million
while slow partitions wait for their rolls.
"""


class ListedFiles(Protocol):
    """The WAL files of one namespace."""

    def stream(self) -> AsyncGenerator[WalFile]:
        """Lists the files."""

    async def delete_each(self, files: Sequence[WalFileId]) -> Mapping[WalFileId, str]:
        """Deletes files, and returns the cause for each that is left. Idempotent."""


class ListedMirror(Protocol):
    """The mirror objects of one cluster."""

    async def objects(self) -> Sequence[MirrorObject]:
        """Lists the objects."""

    async def delete_each(self, names: Sequence[MirrorObject]) -> Mapping[MirrorObject, str]:
        """Deletes objects, and returns the cause for each that is left. Idempotent."""


@dataclass(slots=True, kw_only=True)
class _Listing:
    """What the store held at `listed_s`, without what was deleted since.

    Attributes:
        use: The use of epochs, as read just before the listing.
        count: How many files and mirror objects the listing ended with.
        files: The WAL files that can be deleted first. If there are too many, the others are only
            counted, and left to a later listing.
        objects: The mirror objects.
        other_files, other_bytes, oldest_other_ms: The number, size and earliest creation time of
            the files that are only counted.
    """

    use: EpochUse
    listed_s: float = 0.0
    count: int = 0
    files: dict[WalFileId, WalFile] = field(default_factory=dict)
    objects: set[MirrorObject] = field(default_factory=set)
    other_files: int = 0
    other_bytes: int = 0
    oldest_other_ms: int = 0

    def shorten(self) -> None:
        """Cuts `files` down to three quarters of `_MAX_KNOWN_FILES`.

        The files that can be deleted soonest stay: first those of free epochs, then those of the
        oldest epochs. The dropped files are added to the totals of the `other` files.
        """
        is_free = cache(self.use.is_free)
        ranked = sorted(self.files, key=lambda file_id: (not is_free(file_id.epoch), file_id.epoch))
        files_to_keep = _MAX_KNOWN_FILES * 3 // 4
        others = [self.files.pop(file_id) for file_id in ranked[files_to_keep:]]
        self.other_files += len(others)
        self.other_bytes += sum(other.size_bytes for other in others)
        self.oldest_other_ms = _oldest_ms(others, self.oldest_other_ms) or 0


class EpochCollector:
    """Deletes the objects of unused epochs.

    It lists the store, so it also finds files that were never committed or arrived late.

    Several managers can run one each. The storage service refuses the deletions if it is read-only,
    has another store, or the cluster belongs to another database. `files_of` takes a namespace and
    `mirror_of` a cluster id. `scan_interval_s` is the longest pause between listings.
    """

    def __init__(
        self,
        read_use: Callable[[], Awaitable[EpochUse | None]],
        files_of: Callable[[str], ListedFiles],
        mirror_of: Callable[[str], ListedMirror],
        *,
        clock: Clock,
        scan_interval_s: float,
    ) -> None:
        self._read_use = read_use
        self._files_of = files_of
        self._mirror_of = mirror_of
        self._clock = clock
        self._scan_interval_s = scan_interval_s
        self._listing: _Listing | None = None
        # The earliest creation time, number and total size of the listed WAL files that remain.
        self._oldest_ms: int | None = None
        self.files = self.size_bytes = 0
        self.deleted_files = 0  # since this process started
        self.deletions: Deletions[WalFileId] = Deletions("WAL files of coordinated topics")
        self.mirror_deletions: Deletions[MirrorObject] = Deletions("journal's mirror objects")

    @property
    def oldest_age_ms(self) -> int:
        """The age of the oldest listed file that is not deleted yet, or 0 without one."""
        return 0 if self._oldest_ms is None else max(0, self._clock.now_ms() - self._oldest_ms)

    async def collect(self) -> None:
        """Lists the store if that is due, and deletes what is listed and no longer needed."""
        use = await self._read_use()
        if use is None:
            return
        store = self._files_of(wal_namespace(use.cluster_id))
        mirror = self._mirror_of(use.cluster_id)
        listing = self._listing
        if listing is None or self._is_listing_due(listing, use):
            listing = self._listing = await self._list(use, store, mirror)
            self._count(listing)
            # A listing can take minutes, in which the database may have been replaced.
            use = await self._read_use()
            if use is None or use.cluster_id != listing.use.cluster_id:
                return
        try:
            await self._delete_free(use, listing, store, mirror)
        finally:
            # Deleted files leave the listing, while `self.files` still has the earlier count.
            has_deleted_files = self.files != len(listing.files) + listing.other_files
            if has_deleted_files:
                self._count(listing)

    async def _delete_free(
        self, use: EpochUse, listing: _Listing, store: ListedFiles, mirror: ListedMirror
    ) -> None:
        """Deletes the listed mirror objects and WAL files that belong to free epochs."""
        is_free = cache(use.is_free)
        # The mirror goes first, so that after an interrupted pass a rebuild finds no journal entries
        # whose files are gone. A mirror object that cannot be deleted is harmless, like one that
        # stays because another partition uses its epoch.
        objects = sorted(mirrored for mirrored in listing.objects if is_free(mirrored.wal_epoch))
        await self.mirror_deletions.run(objects, partial(_delete_objects, mirror, listing))
        files = sorted(file_id for file_id in listing.files if is_free(file_id.epoch))
        deleted_before = self.deleted_files
        try:
            await self.deletions.run(files, partial(self._delete_files, store, listing))
        finally:
            if deleted := self.deleted_files - deleted_before:
                epochs = len({file_id.epoch for file_id in files})
                logger.info("wal_epochs_deleted", files=deleted, epochs=epochs)

    def _is_listing_due(self, listing: _Listing, use: EpochUse) -> bool:
        """Whether to list the store again. The pause grows with the size of the last listing."""
        if use.cluster_id != listing.use.cluster_id:
            return True
        min_pause_s = _UNCHANGED_PAUSE_S if use == listing.use else 0
        pause_s = max(listing.count / _LISTED_PER_S, min_pause_s)
        return self._clock.monotonic_s() - listing.listed_s >= min(pause_s, self._scan_interval_s)

    async def _list(self, use: EpochUse, store: ListedFiles, mirror: ListedMirror) -> _Listing:
        """Lists the WAL files and the mirror objects.

        Whenever the listing is full, its free files are deleted before it continues, so that the
        limit on its size does not limit the rate of deletions.
        """
        listing = _Listing(use=use)
        async with aclosing(store.stream()) as files:
            async for file in files:
                listing.files[file.id] = file
                if len(listing.files) > _MAX_KNOWN_FILES:
                    await self._make_room(listing, store, mirror)
        listing.objects = set(await mirror.objects())
        listing.count = len(listing.files) + listing.other_files + len(listing.objects)
        listing.listed_s = self._clock.monotonic_s()
        return listing

    async def _make_room(self, listing: _Listing, store: ListedFiles, mirror: ListedMirror) -> None:
        """Shrinks a listing that has more than `_MAX_KNOWN_FILES` files.

        First the files of free epochs are deleted, unless the database has been replaced by
        another cluster's. If too many files remain, `shorten` drops some from the listing.
        """
        use = await self._read_use()
        if use is not None and use.cluster_id == listing.use.cluster_id:
            is_free = cache(use.is_free)
            if any(is_free(file_id.epoch) for file_id in listing.files):
                # Mirror objects must be deleted before their WAL files, so list them first.
                listing.objects = set(await mirror.objects())
                await self._delete_free(use, listing, store, mirror)
        listing.shorten()

    async def _delete_files(
        self, store: ListedFiles, listing: _Listing, batch: Sequence[WalFileId]
    ) -> Mapping[WalFileId, str]:
        """Deletes WAL files from the store and the listing. Returns the cause for each that is left."""
        left = await store.delete_each(batch)
        for file_id in batch:
            if file_id not in left:
                del listing.files[file_id]
                self.deleted_files += 1
        return left

    def _count(self, listing: _Listing) -> None:
        """Sets the number, size and oldest creation time of the WAL files from a listing."""
        files = listing.files.values()
        self.files = len(files) + listing.other_files
        self.size_bytes = sum(file.size_bytes for file in files) + listing.other_bytes
        self._oldest_ms = _oldest_ms(files, listing.oldest_other_ms)


def _oldest_ms(files: Iterable[WalFile], other_ms: int) -> int | None:
    """The earliest of the files' creation times and another one. A time of 0 is unknown."""
    return min(filter(None, (other_ms, *(file.created_ms for file in files))), default=None)


async def _delete_objects(
    mirror: ListedMirror, listing: _Listing, batch: Sequence[MirrorObject]
) -> Mapping[MirrorObject, str]:
    left = await mirror.delete_each(batch)
    listing.objects.difference_update(mirrored for mirrored in batch if mirrored not in left)
    return left
