"""The objects of the trash.

An entry holds the manifest of a deleted segment, whose data objects stay where they are. Its key is the segment's own below
`_aquifer/trash/`, followed by all that a listing or a purge needs, so that neither has to read it.
"""

import re
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Final

from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId

from aquifer_storage.domain.object_key import (
    INTERNAL_FOLDER,
    LOG_SUFFIX,
    ObjectKeys,
    SegmentKeys,
    keys_of_base,
)
from aquifer_storage.domain.ports import ObjectStore

_FOLDER: Final = INTERNAL_FOLDER + "trash/"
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
        is_linked: It had been restored before, so its manifest names another segment's data objects.
        modified_ms: When the entry was written, by the store's clock; 0 unless it was listed.
    """

    keys: SegmentKeys
    start_offset: int
    end_offset: int
    stored_bytes: int
    deleted_ms: int
    keep_ms: int
    reason: str
    cluster_digest: str
    is_linked: bool = False
    modified_ms: int = 0

    @property
    def kept_until_ms(self) -> int:
        """When it is due to be erased."""
        return self.deleted_ms + self.keep_ms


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
            *(entry.reason, entry.cluster_digest, "linked" if entry.is_linked else "own"),
        )
        return self._folder + self._stem(entry.keys) + ".".join(map(str, fields))

    def segment_id_of(self, entry: TrashEntry) -> RemoteLogSegmentId:
        """Returns the id that the segment had."""
        return self._keys.segment_id_of(entry.keys)

    async def has(self, keys: SegmentKeys) -> bool:
        """Whether a segment is in the trash. It takes one request."""
        return bool([each async for each in self._below(self._stem(keys))])

    async def is_live_or_trashed(self, keys: SegmentKeys) -> bool:
        """Whether a segment has a manifest in either place. It looks in the order in which a deletion moves that."""
        return await self._objects.size_bytes(keys.manifest) is not None or await self.has(keys)

    async def of_topic(
        self, name: str = "", topic_id: KafkaUuid | None = None
    ) -> AsyncIterator[TrashEntry]:
        """Yields the entries of all topics, or of those with a name or id, in the order of their segments' keys."""
        prefix = f"{name}-{topic_id or ''}" if name else ""
        async for entry in self._below(prefix):
            if name or topic_id:
                partition = self.segment_id_of(entry).topic_id_partition
                if name not in ("", partition.topic) or topic_id not in (None, partition.topic_id):
                    continue
            yield entry

    def _stem(self, keys: SegmentKeys) -> str:
        return keys.log.removeprefix(self._keys.prefix).removesuffix(LOG_SUFFIX) + "."

    async def _below(self, prefix: str) -> AsyncIterator[TrashEntry]:
        async for listed in self._objects.list_objects(self._folder + prefix):
            name = _NAME.fullmatch(listed.key, len(self._folder))
            if name and self._keys.is_log(self._keys.prefix + name["base"] + LOG_SUFFIX):
                yield TrashEntry(
                    keys=keys_of_base(self._keys.prefix + name["base"]),
                    start_offset=int(name["start"]),
                    end_offset=int(name["end"]),
                    stored_bytes=int(name["bytes"]),
                    deleted_ms=int(name["deleted"]),
                    keep_ms=int(name["keep"]),
                    reason=name["reason"],
                    cluster_digest=name["cluster"],
                    is_linked=name["kind"] == "linked",
                    modified_ms=listed.modified_ms,
                )


class TrashCursor:
    """Says whether segments are in the trash, for a caller that asks in the order of their keys.

    One listing of the trash answers for nearly all of them. A segment that it lacks is looked up again, because it may have been
    deleted since.
    """

    def __init__(self, entries: TrashEntries) -> None:
        self._entries = entries
        self._listing = entries.of_topic()
        self._reached: str | None = ""

    async def has(self, keys: SegmentKeys) -> bool:
        """Whether the segment is in the trash, or was when the listing passed it."""
        while self._reached is not None and self._reached < keys.log:
            entry = await anext(self._listing, None)
            self._reached = None if entry is None else entry.keys.log
        return self._reached == keys.log or await self._entries.has(keys)
