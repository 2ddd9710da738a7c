"""The objects of the trash.

An *entry* holds the manifest of a deleted segment, whose data objects stay where they are. The
entry's key is the segment's own below `_aquifer/trash/`, followed by all that a listing or a purge
needs, so that neither has to read the entry.

A restored segment does not copy its data. It is the *holder* of the data objects of a deleted
segment, its *origin*. A *pin* in the trash's folder names the holder of an origin's data. The mark
that a restore also leaves at the origin's manifest key does not suffice, because a deletion that
arrives late removes whatever is at that key.
"""

import hashlib
import re
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from aquifer_core.errors import CorruptSegmentError, RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid, TopicIdPartition

from aquifer_storage.domain.manifest.codec import decode_manifest, encode_restored, restored_as
from aquifer_storage.domain.manifest.model import Manifest
from aquifer_storage.domain.object_key import (
    INTERNAL_FOLDER,
    LOG_SUFFIX,
    ObjectKeys,
    SegmentKeys,
    keys_of_base,
    keys_of_manifest,
)
from aquifer_storage.domain.ports import ObjectStore

_FOLDER: Final = INTERNAL_FOLDER + "trash/"
_PIN: Final = "-restored"
"""The suffix of a pin, which sorts right before the entries of its segment."""
_NAME: Final = re.compile(
    r"(?P<base>.+/(?P<start>[0-9]{20})-[\w-]{22})\.(?P<end>[0-9]{1,19})\.(?P<bytes>[0-9]{1,19})"
    r"\.(?P<deleted>[0-9]{1,19})\.(?P<keep>[0-9]{1,19})\.(?P<reason>[a-z_]+)\.(?P<cluster>[0-9a-f]{16})"
    r"\.(?P<kind>own|linked)",
    re.ASCII,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class TrashEntry:
    """A deleted segment.

    Attributes:
        keys: The keys that the segment had.
        end_offset: Its last offset, inclusive.
        stored_bytes: The size of its data objects.
        deleted_ms: When it was deleted, by the storage service's clock.
        keep_ms: How long it stays.
        cluster_digest: Names the cluster that deleted it.
        was_restored: It had been restored before, so its manifest names another segment's data objects.
        modified_ms: When the entry was written, by the store's clock; 0 unless it was listed.
        is_pinned: The listing had a pin for its data.
        earlier: The keys of the entries that earlier attempts to delete the segment have left.
    """

    keys: SegmentKeys
    start_offset: int
    end_offset: int
    stored_bytes: int
    deleted_ms: int
    keep_ms: int
    reason: str
    cluster_digest: str
    was_restored: bool = False
    modified_ms: int = 0
    is_pinned: bool = False
    earlier: tuple[str, ...] = ()

    @property
    def kept_until_ms(self) -> int:
        """When it is due to be erased."""
        return self.deleted_ms + self.keep_ms


def restored_id(topic_id: KafkaUuid, deleted_id: KafkaUuid) -> KafkaUuid:
    """Returns the id that a deleted segment gets when it is restored to a topic."""
    digest = hashlib.sha256(topic_id.raw + deleted_id.raw).digest()
    # A cleared first bit keeps the id from starting with a dash, which tools would take for a flag.
    return KafkaUuid(bytes([digest[0] & 0x7F]) + digest[1:16])


class TrashEntries:
    """Names and lists the entries of one key prefix."""

    def __init__(self, objects: ObjectStore, keys: ObjectKeys) -> None:
        self._objects = objects
        self._keys = keys
        self._folder = keys.prefix + _FOLDER

    def key_of(self, entry: TrashEntry) -> str:
        """Returns the key of an entry's object."""
        fields = (
            *(entry.end_offset, entry.stored_bytes, entry.deleted_ms, entry.keep_ms),
            *(entry.reason, entry.cluster_digest, "linked" if entry.was_restored else "own"),
        )
        return self._folder + self._stem(entry.keys) + ".".join(map(str, fields))

    async def read(self, entry: TrashEntry) -> tuple[str, bytes, Manifest | None]:
        """Returns an entry's key, its object, which is empty if it is gone, and its manifest if that is readable."""
        key, data = self.key_of(entry), b""
        with suppress(RemoteResourceNotFoundError, CorruptSegmentError):
            return key, (data := await self._objects.get(key)), decode_manifest(data, key)
        return key, data, None

    def all_keys_of(self, entry: TrashEntry) -> list[str]:
        """Returns the keys to delete when a segment leaves the trash."""
        return [*entry.earlier, self.key_of(entry)]

    def pin_of(self, origin: SegmentKeys) -> str:
        """Returns the key of the pin for a segment's data."""
        return self._folder + self._stem(origin) + _PIN

    async def pin(self, origin: SegmentKeys, holder: SegmentKeys) -> None:
        """Records that a restored segment uses the data of `origin`, in place of any earlier one."""
        target = holder.manifest.removeprefix(self._keys.prefix)
        await self._objects.put(self.pin_of(origin), encode_restored(target))

    async def repair_pin(self, origin: SegmentKeys, holder: SegmentKeys) -> None:
        """Pins the data of `origin` for the live segment `holder`, unless the existing pin is valid.

        A pin that names `holder` is valid. A pin that names another segment is valid if that
        segment is live, which means that its manifest exists. The exception is a segment from which
        `holder` was restored, because the data has then passed from that segment to `holder`.
        """
        if (target := await self._pinned_for(origin)) is not None:
            pinned = keys_of_manifest(self._keys.prefix + target)
            holder_id, pinned_id = map(self._keys.segment_id_of, (holder, pinned))
            # A restored segment's id is derived from the id of the segment that it was restored from.
            is_restored_from_pinned = holder_id.id == restored_id(
                holder_id.topic_id_partition.topic_id, pinned_id.id
            )
            if holder_id == pinned_id or (
                not is_restored_from_pinned and await self._objects.size_bytes(pinned.manifest)
            ):
                return
        await self.pin(origin, holder)

    async def other_holder(self, origin: SegmentKeys, *own: SegmentKeys) -> str | None:
        """Finds out whether a segment other than those in `own` holds the data of `origin`.

        Returns that holder's topic folder, `<topic>-<topic id>`. Returns None if the data has no
        pin, if the pin names one of `own`, or if the named segment is neither live nor in the trash.
        """
        target = await self._pinned_for(origin)
        if target is None or (holder := keys_of_manifest(self._keys.prefix + target)) in own:
            return None
        return target.partition("/")[0] if await self.is_live_or_trashed(holder) else None

    async def held_keys(self, origin: SegmentKeys, holder: SegmentKeys) -> list[str]:
        """Returns the objects to erase with a restored segment; none if they have passed to another."""
        if await self.other_holder(origin, holder):
            return []
        return [origin.log, origin.indexes, origin.manifest, self.pin_of(origin)]

    def id_of(self, entry: TrashEntry) -> KafkaUuid:
        """Returns the id that the segment had."""
        return self._keys.segment_id_of(entry.keys).id

    def partition_of(self, entry: TrashEntry) -> TopicIdPartition:
        """Returns the partition that had the segment."""
        return self._keys.segment_id_of(entry.keys).topic_id_partition

    async def has(self, keys: SegmentKeys) -> bool:
        """Whether a segment is in the trash, or its data is pinned. It takes one request."""
        prefix = self._folder + self._stem(keys)
        return bool([info async for info in self._objects.list_objects(prefix)])

    async def is_live_or_trashed(self, keys: SegmentKeys) -> bool:
        """Whether a segment has a manifest at its own key or in the trash.

        They are checked in the order in which a deletion moves it.
        """
        return await self._objects.size_bytes(keys.manifest) is not None or await self.has(keys)

    async def of_topic(
        self, name: str = "", topic_id: KafkaUuid | None = None
    ) -> AsyncIterator[TrashEntry]:
        """Yields the latest entry of each deleted segment, in the order of their keys.

        `name` and `topic_id`, where given, limit the result to matching topics.
        """
        prefix = f"{name}-{topic_id or ''}" if name else ""
        async for entry in self.below(prefix):
            # The prefix also matches longer topic names, so compare the name and the id exactly.
            # `partition` is None if neither was given, and every entry is then yielded.
            partition = self.partition_of(entry) if name or topic_id else None
            if not partition or (
                name in ("", partition.topic) and topic_id in (None, partition.topic_id)
            ):
                yield entry

    async def below(self, prefix: str) -> AsyncIterator[TrashEntry]:
        """Yields the latest entry of each deleted segment whose key begins with `prefix`.

        `prefix` does not include the store's own key prefix.

        Repeated attempts to delete a segment leave several entries, which are adjacent in the
        listing. The keys of the older ones are collected in the latest entry's `earlier`.
        """
        latest: TrashEntry | None = None
        async for entry in self._listed(prefix):
            if latest is not None and latest.keys == entry.keys:
                older, newer = sorted((latest, entry), key=lambda attempt: attempt.deleted_ms)
                latest = replace(newer, earlier=(*latest.earlier, self.key_of(older)))
                continue
            if latest is not None:
                yield latest
            latest = entry
        if latest is not None:
            yield latest

    async def _pinned_for(self, origin: SegmentKeys) -> str | None:
        try:
            return restored_as(await self._objects.get(self.pin_of(origin)))
        except RemoteResourceNotFoundError:
            return None

    def _stem(self, keys: SegmentKeys) -> str:
        return keys.log.removeprefix(self._keys.prefix).removesuffix(LOG_SUFFIX) + "."

    async def _listed(self, prefix: str) -> AsyncIterator[TrashEntry]:
        """Yields every entry under a prefix, parsed from its key alone.

        A pin sorts right before the entries of its segment, so the last pin seen decides
        `is_pinned`.
        """
        last_pin_key = ""
        async for listed in self._objects.list_objects(self._folder + prefix):
            if listed.key.endswith(_PIN):
                last_pin_key = listed.key
            fields = _NAME.fullmatch(listed.key, len(self._folder))
            if fields and self._keys.is_log(self._keys.prefix + fields["base"] + LOG_SUFFIX):
                yield TrashEntry(
                    keys=keys_of_base(self._keys.prefix + fields["base"]),
                    start_offset=int(fields["start"]),
                    end_offset=int(fields["end"]),
                    stored_bytes=int(fields["bytes"]),
                    deleted_ms=int(fields["deleted"]),
                    keep_ms=int(fields["keep"]),
                    reason=fields["reason"],
                    cluster_digest=fields["cluster"],
                    was_restored=fields["kind"] == "linked",
                    modified_ms=listed.modified_ms,
                    is_pinned=last_pin_key == f"{self._folder}{fields['base']}.{_PIN}",
                )


class TrashCursor:
    """Says whether segments are in the trash, for a caller that asks in the order of their keys.

    One listing of the trash answers for nearly all of them. A segment that it lacks is looked up
    again, because it may have been deleted since.
    """

    def __init__(self, entries: TrashEntries, prefix: str = "") -> None:
        """All keys that will be asked for begin with `prefix`, below the store's."""
        self._entries = entries
        self._listing = entries.below(prefix)
        # The log key of the last entry taken from the listing; None once the listing has ended.
        self._reached: str | None = ""

    async def has(self, keys: SegmentKeys) -> bool:
        """Whether the segment is in the trash, or was when the listing passed it."""
        while self._reached is not None and self._reached < keys.log:
            entry = await anext(self._listing, None)
            self._reached = None if entry is None else entry.keys.log
        return self._reached == keys.log or await self._entries.has(keys)
