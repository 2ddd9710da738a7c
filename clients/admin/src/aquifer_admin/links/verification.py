"""Compares the records of a link's topics with the source's, as consumers get them from both clusters."""

import asyncio
import hashlib
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType
from typing import Final

from aquifer_client.kafka.reads import EARLIEST, LATEST
from aquifer_core.cluster_metadata.gaps import offsets_text
from aquifer_core.errors import AquiferError
from aquifer_core.formats.batches.record_decompression import open_batch
from aquifer_core.formats.batches.records import Record

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.kafka.cluster import KafkaCluster, PartitionKey, Topic
from aquifer_admin.links.batches import Batch, Cursor, ExpiredError, Pace
from aquifer_admin.output.progress import Progress, unobserved

PURGED: Final = "-repartition"
"""Ends the names of the topics whose records Kafka Streams deletes once it has read them."""

_AT_ONCE: Final = 4


@dataclass(slots=True, kw_only=True)
class Comparison:
    """The result for a partition, or with `partition` None for a topic that cannot be compared.

    Attributes:
        start_offset, end_offset: The offsets that both sides have, and that were compared. The end is exclusive.
        lag: The decided offsets that the source has beyond them.
        difference: The first one that was found.
    """

    topic: str
    partition: int | None
    start_offset: int = 0
    end_offset: int = 0
    lag: int = 0
    difference: str | None = None


async def list_ends(
    cluster: KafkaCluster, names: Collection[str], *, committed: bool
) -> dict[PartitionKey, int]:
    """Lists the ends of the topics' logs. It omits those that cannot be read, which `compare_topics` reports."""
    topics = (await cluster.topics(names)).values()
    keys = [key for topic in topics if isinstance(topic, Topic) for key in topic.partitions()]
    listed = await cluster.offsets(keys, LATEST, committed=committed)
    return {key: end for key, end in listed.items() if isinstance(end, int)}


async def compare_topics(
    source: KafkaCluster,
    target: KafkaCluster,
    names: Sequence[str],
    *,
    last: int | None = None,
    copying: Collection[str] = (),
    due: Mapping[PartitionKey, int] = MappingProxyType({}),
    bytes_per_second: int = 0,
    progress: Progress = unobserved,
) -> list[Comparison]:
    """Compares every partition, or only the `last` offsets of each.

    A copy must reach the offset that is `due`. The source may go on beyond that only for the topics in `copying`.
    """
    results: list[Comparison] = []
    pace = Pace(bytes_per_second)
    pairs: list[tuple[Comparison, _Pair]] = []
    for name in names:
        try:
            theirs, ours = await source.topic(name), await target.topic(name)
            policy = (await target.topic_configs(name, "cleanup.policy")).get("cleanup.policy", "")
        except AquiferError as error:
            results.append(Comparison(topic=name, partition=None, difference=error.message))
            continue
        for _, number in theirs.partitions():
            results.append(result := Comparison(topic=name, partition=number))
            if number in ours.leaders:
                is_compacted = "compact" in policy
                cursors = (
                    Cursor(source, theirs, number, is_compacted=is_compacted, pace=pace),
                    Cursor(target, ours, number, is_compacted=is_compacted),
                )
                pairs.append((result, _Pair(cursors, is_compacted=is_compacted)))
            else:
                result.difference = "the copy lacks this partition"
    advance, slots = progress("comparing partitions", len(pairs)), asyncio.Semaphore(_AT_ONCE)

    async def compare(result: Comparison, pair: _Pair) -> None:
        async with slots:
            try:
                await pair.compare(result, last)
                result.difference = result.difference or await pair.compare_bounds(
                    result,
                    due.get((result.topic, result.partition or 0), 0),
                    is_copying=result.topic in copying,
                )
            except AquiferError as error:
                result.difference = f"it cannot be read: {error.message}"
        advance(1)

    await in_parallel(compare(*pair) for pair in pairs)
    return results


class _Pair:
    """A partition on both sides.

    Each side compacts by itself, so a compacted one must only have the same latest record for each
    key.
    """

    def __init__(self, cursors: tuple[Cursor, Cursor], *, is_compacted: bool) -> None:
        self._cursors = cursors
        self._is_compacted = is_compacted
        self._offsets = range(0)
        self._latest: tuple[dict[bytes, int], dict[bytes, int]] = ({}, {})

    async def compare(self, result: Comparison, last: int | None) -> None:
        source, copy = self._cursors
        copied, stable = await copy.listed(LATEST), await source.listed(LATEST)
        end, start = min(copied, stable), -1
        result.end_offset, result.lag = end, stable - end
        try:
            while True:
                before, start = (
                    start,
                    max(await copy.listed(EARLIEST), await source.listed(EARLIEST)),
                )
                result.start_offset = min(end, max(start, 0 if last is None else end - last))
                try:
                    result.difference = await self._difference(range(result.start_offset, end))
                    return
                except ExpiredError:
                    if start == before:
                        raise
        finally:
            self._latest = ({}, {})

    async def compare_bounds(self, result: Comparison, due: int, *, is_copying: bool) -> str | None:
        """Looks for offsets that only one side has.

        Read the bounds at the copy first, because it follows its source.
        """
        source, copy = self._cursors
        start, end = await copy.listed(EARLIEST), await copy.listed(LATEST)
        first, stable = await source.listed(EARLIEST), await source.listed(LATEST)
        if is_copying and end > stable:
            return f"the copy ends at offset {end}, and the source already at {stable}"
        if is_copying and first < start:
            return f"the copy starts at offset {start}, and the source already at {first}"
        if (gone := range(first, min(start, stable))) and not result.topic.endswith(PURGED):
            return f"offsets {offsets_text(gone)} are deleted here; if that is not wanted, see `aquifer trash list`"
        if is_copying and max(first, result.end_offset) < due:
            return f"offsets {offsets_text(range(result.end_offset, due))} have not arrived"
        if not is_copying and (result.lag or result.end_offset < due):
            return "the source has offsets that were not copied before the promotion"
        return None

    async def _difference(self, offsets: range) -> str | None:
        source, copy = self._cursors
        self._offsets, self._latest = offsets, ({}, {})
        source.seek(offsets)
        copy.seek(offsets)
        theirs, ours = await in_parallel([source.next(), copy.next()])
        while theirs or ours:
            # Compaction keeps the bounds of a batch, so batches pair up by their base offsets.
            base_offset = min(batch.stored.base_offset for batch in (theirs, ours) if batch)
            one, other = (
                batch if batch and batch.stored.base_offset == base_offset else None
                for batch in (theirs, ours)
            )
            if difference := self._compare_batches(one, other):
                return difference
            theirs = await source.next() if one else theirs
            ours = await copy.next() if other else ours
        return await self._key_difference()

    def _compare_batches(self, theirs: Batch | None, ours: Batch | None) -> str | None:
        if theirs and ours and theirs.is_aborted != ours.is_aborted:
            return (
                f"the transaction at offset {theirs.stored.base_offset} is aborted on only one side"
            )
        is_same = theirs and ours and theirs.stored.data.tobytes() == ours.stored.data.tobytes()
        if is_same and not self._is_compacted:
            return None
        original = {record.offset: record for record in self._records(theirs)}
        copied = original if is_same else {record.offset: record for record in self._records(ours)}
        for offset in sorted(original.keys() | copied.keys()):
            one, other = original.get(offset), copied.get(offset)
            if one and other and one != other:
                return f"the records at offset {offset} differ"
            if not self._is_compacted and not (one and other):
                return f"only the {'source' if one else 'copy'} has offset {offset}"
        for latest, batch, records in zip(
            self._latest, (theirs, ours), (original, copied), strict=True
        ):
            if self._is_compacted and batch and _is_committed(batch):
                for record in (record for record in records.values() if record.key is not None):
                    latest.pop(key := _key(record), None)
                    if record.value is not None:
                        latest[key] = record.offset
        return None

    async def _key_difference(self) -> str | None:
        """Compares the latest records. One that a later record on either side replaces may be gone already."""
        theirs, ours = self._latest
        differing = {key for key, _ in theirs.items() ^ ours.items()}
        if not differing:
            return None
        end = self._offsets.stop
        for cursor in self._cursors:
            self._offsets = range(end, await cursor.listed(LATEST))
            cursor.seek(self._offsets)
            while batch := await cursor.next():
                if _is_committed(batch):
                    differing.difference_update(map(_key, self._records(batch)))
        if not differing:
            return None
        offset, side = min(
            (latest[key], side)
            for key in differing
            for side, latest in enumerate(self._latest)
            if key in latest
        )
        return f"only at the {'copy' if side else 'source'} is offset {offset} the latest record of its key"

    def _records(self, batch: Batch | None) -> Iterator[Record]:
        if batch is not None:
            yield from (
                record for record in open_batch(batch.stored) if record.offset in self._offsets
            )


def _is_committed(batch: Batch) -> bool:
    return not (batch.is_aborted or batch.stored.is_control)


def _key(record: Record) -> bytes:
    """A digest of the key, which bounds the memory for each."""
    return hashlib.blake2b(record.key or b"", digest_size=16).digest()
