"""Totals the entries of the trash, so that a listing grows with the partitions and not with the segments."""

from collections.abc import AsyncIterator
from dataclasses import dataclass

from aquifer_core.ids import TopicIdPartition

from aquifer_storage.domain.trash.entries import TrashEntries, TrashEntry


@dataclass(slots=True, kw_only=True)
class TrashedSegments:
    """The fields of the message `TrashedSegments`."""

    partition: TopicIdPartition
    reason: str
    cluster_digest: str
    start_offset: int
    first_deleted_ms: int
    kept_until_ms: int
    last_deleted_ms: int = 0
    end_offset: int = -1
    segments: int = 0
    stored_bytes: int = 0
    offsets: int = 0

    def add(self, entry: TrashEntry) -> None:
        """Adds a segment that starts at or after all earlier ones."""
        self.segments += 1
        self.stored_bytes += entry.stored_bytes
        self.offsets += max(0, entry.end_offset - max(self.end_offset, entry.start_offset - 1))
        self.end_offset = max(self.end_offset, entry.end_offset)
        self.first_deleted_ms = min(self.first_deleted_ms, entry.deleted_ms)
        self.last_deleted_ms = max(self.last_deleted_ms, entry.deleted_ms)
        self.kept_until_ms = min(self.kept_until_ms, entry.kept_until_ms)


async def totals_of(entries: TrashEntries, topic: str) -> AsyncIterator[TrashedSegments]:
    """Yields the totals of all topics, or of those with a name."""
    totals: dict[tuple[str, str], TrashedSegments] = {}
    folder = ""
    async for entry in entries.of_topic(topic):
        if (own_folder := entry.keys.log.rpartition("/")[0]) != folder:
            for total in totals.values():
                yield total
            folder, totals = own_folder, {}
        if (key := (entry.reason, entry.cluster_digest)) not in totals:
            totals[key] = TrashedSegments(
                partition=entries.segment_id_of(entry).topic_id_partition,
                reason=entry.reason,
                cluster_digest=entry.cluster_digest,
                start_offset=entry.start_offset,
                first_deleted_ms=entry.deleted_ms,
                kept_until_ms=entry.kept_until_ms,
            )
        totals[key].add(entry)
    for total in totals.values():
        yield total
