"""Looks in a store for the newest objects that metadata knows."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.errors import CorruptSegmentError, RemoteResourceNotFoundError

from aquifer_storage.domain.maintenance.metadata_view import MetadataView
from aquifer_storage.domain.manifest.store import ManifestStore
from aquifer_storage.domain.object_key import ObjectKeys, SegmentKeys
from aquifer_storage.domain.ports import ObjectStore
from aquifer_storage.domain.wal.keys import WalKeys


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """The result of looking for segments or WAL files in a store.

    Attributes:
        found: How many of the sampled segments or files the store has.
        missing: One absent key for each of the others that metadata still needs.
    """

    found: int
    missing: Sequence[str]


class StoreSampler:
    """Samples the newest segments and WAL files. An object that is deleted meanwhile does not count as missing."""

    def __init__(self, objects: ObjectStore, keys: ObjectKeys, metadata: MetadataView) -> None:
        self._objects = objects
        self._keys = keys
        self._metadata = metadata

    async def segments(self) -> Sample:
        """Looks for the last segments of the most recently written partitions.

        Both the manifest and the log must exist, because a bucket that is still being copied may
        have one without the other. A segment restored from the trash has its log under another key.
        """
        sampled = {
            segment.segment_id: self._keys.of(segment)
            for segment in await self._metadata.sample_segments()
        }
        absent = await self._absent(
            key for keys in sampled.values() for key in (keys.manifest, keys.log)
        )
        for keys in sampled.values():
            lacks_only_log = keys.log in absent and keys.manifest not in absent
            if lacks_only_log and await self._is_restored(keys):
                absent.remove(keys.log)
        absent_key_by_segment = {
            segment_id: keys.manifest if keys.manifest in absent else keys.log
            for segment_id, keys in sampled.items()
            if absent & {keys.manifest, keys.log}
        }
        # Metadata is asked again, so that a segment that was deleted meanwhile is not reported.
        missing = [
            key
            for segment_id, key in absent_key_by_segment.items()
            if await self._metadata.is_live(segment_id)
        ]
        return Sample(found=len(sampled) - len(absent_key_by_segment), missing=missing)

    async def wal_files(self) -> Sample:
        """Looks for the newest WAL files that are still needed.

        If any is absent, metadata is asked again, so that a file deleted meanwhile is not reported.
        """
        sampled = await self._wal_keys()
        absent = await self._absent(sampled)
        missing = [key for key in await self._wal_keys() if key in absent] if absent else []
        return Sample(found=len(sampled) - len(absent), missing=missing)

    async def has_reached(self, segment_key: str) -> bool:
        """Returns whether the store has an object of this segment or of a later one in its partition.

        If the database is an old backup, its newest segments may have expired, and the store then
        has only later ones. A partition's keys sort by start offset.
        """
        folder = segment_key.rpartition("/")[0] + "/"
        base = segment_key.rpartition(".")[0]  # The key without its suffix.
        async for info in self._objects.list_objects(folder):
            if info.key >= base:
                return True
        return False

    async def _is_restored(self, keys: SegmentKeys) -> bool:
        """Returns whether a segment was restored from the trash and its log exists.

        Such a segment uses the log object of the deleted segment, which has another key.
        """
        with suppress(RemoteResourceNotFoundError, CorruptSegmentError):
            stored = await ManifestStore(self._objects, self._keys, cache_bytes=1).read(keys)
            actual_log_key = stored.keys.log
            return actual_log_key != keys.log and not await self._absent([actual_log_key])
        return False

    async def _wal_keys(self) -> list[str]:
        return list(map(WalKeys(self._keys.prefix).of, await self._metadata.sample_wal_files()))

    async def _absent(self, keys: Iterable[str]) -> set[str]:
        wanted = list(keys)
        sizes = await gather_all(map(self._objects.size_bytes, wanted))
        return {key for key, size in zip(wanted, sizes, strict=True) if size is None}
