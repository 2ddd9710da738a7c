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
        lag: The number of offsets from `end_offset` to the source's last stable offset.
        difference: The first difference that was found, if any.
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
    """Returns the end offset of each partition of the topics, or its last stable one if `committed`.

    Partitions that cannot be read are omitted; `compare_topics` reports them.
    """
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
    """Compares the topics' records at the source with their copies at `target`.

    Returns a result for each partition, or one for a whole topic that cannot be described.

    Args:
        last: If given, only this many offsets at the end of each partition are compared.
        copying: The topics that are not promoted. Only these may have more records at the source.
        due: The end offset that the copy of each partition must have reached.
        bytes_per_second: Limits the reads from the source; 0 means no limit.
    """
    results: list[Comparison] = []
    pace = Pace(bytes_per_second)
    pairs: list[tuple[Comparison, _Pair]] = []
    for name in names:
        try:
            source_topic, target_topic = await source.topic(name), await target.topic(name)
            policy = (await target.topic_configs(name, "cleanup.policy")).get("cleanup.policy", "")
        except AquiferError as error:
            results.append(Comparison(topic=name, partition=None, difference=error.message))
            continue
        for _, partition in source_topic.partitions():
            result = Comparison(topic=name, partition=partition)
            results.append(result)
            if partition in target_topic.leaders:
                is_compacted = "compact" in policy
                cursors = (
                    Cursor(source, source_topic, partition, is_compacted=is_compacted, pace=pace),
                    Cursor(target, target_topic, partition, is_compacted=is_compacted),
                )
                pairs.append((result, _Pair(cursors, is_compacted=is_compacted)))
            else:
                result.difference = "the copy lacks this partition"
    advance = progress("comparing partitions", len(pairs))
    slots = asyncio.Semaphore(_AT_ONCE)

    async def compare(result: Comparison, pair: _Pair) -> None:
        """Fills in `result`. If the shared records match, the logs' bounds are compared too."""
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
    """Compares one partition at the source with its copy in this cluster.

    Each cluster compacts independently, so a compacted partition must only have the same latest
    record for each key. `_cursors` and `_latest` hold the source's first and the copy's second.
    `_latest` maps the digest of each key to the offset of its latest record, and omits deleted
    keys. `_offsets` is the range that is being read.
    """

    def __init__(self, cursors: tuple[Cursor, Cursor], *, is_compacted: bool) -> None:
        self._cursors = cursors
        self._is_compacted = is_compacted
        self._offsets = range(0)
        self._latest: tuple[dict[bytes, int], dict[bytes, int]] = ({}, {})

    async def compare(self, result: Comparison, last: int | None) -> None:
        """Compares the records that both clusters have, and stores the outcome in `result`.

        If `last` is given, only that many offsets at the end are compared. If records expire during
        the comparison, it starts again from the new log start.
        """
        source, copy = self._cursors
        copy_end, source_end = await copy.listed(LATEST), await source.listed(LATEST)
        end = min(copy_end, source_end)
        result.end_offset, result.lag = end, source_end - end
        previous_start = -1  # -1 differs from every log start.
        try:
            while True:
                start = max(await copy.listed(EARLIEST), await source.listed(EARLIEST))
                wanted_start = 0 if last is None else end - last
                result.start_offset = min(end, max(start, wanted_start))
                try:
                    result.difference = await self._difference(range(result.start_offset, end))
                    return
                except ExpiredError:
                    # If the log start has not moved, another attempt would fail in the same way.
                    if start == previous_start:
                        raise
                previous_start = start
        finally:
            self._latest = ({}, {})

    async def compare_bounds(self, result: Comparison, due: int, *, is_copying: bool) -> str | None:
        """Describes offsets at either end of the log that only one cluster has, or returns None.

        `due` is the end offset that the copy must have reached, and `is_copying` says that the
        topic is not promoted. The copy's bounds are read before the source's, because the copy
        follows the source.
        """
        source, copy = self._cursors
        copy_start, copy_end = await copy.listed(EARLIEST), await copy.listed(LATEST)
        source_start, source_end = await source.listed(EARLIEST), await source.listed(LATEST)
        if is_copying and copy_end > source_end:
            return f"the copy ends at offset {copy_end}, and the source already at {source_end}"
        if is_copying and source_start < copy_start:
            return (
                f"the copy starts at offset {copy_start}, and the source already at {source_start}"
            )
        deleted = range(source_start, min(copy_start, source_end))
        # Kafka Streams deletes the records of a repartition topic once it has read them.
        if deleted and not result.topic.endswith(PURGED):
            return f"offsets {offsets_text(deleted)} are deleted here; if that is not wanted, see `aquifer trash list`"
        if is_copying and max(source_start, result.end_offset) < due:
            return f"offsets {offsets_text(range(result.end_offset, due))} have not arrived"
        if not is_copying and (result.lag or result.end_offset < due):
            return "the source has offsets that were not copied before the promotion"
        return None

    async def _difference(self, offsets: range) -> str | None:
        """Reads `offsets` from both clusters, and describes the first difference or returns None."""
        source, copy = self._cursors
        self._offsets, self._latest = offsets, ({}, {})
        source.seek(offsets)
        copy.seek(offsets)
        next_source, next_copy = await in_parallel([source.next(), copy.next()])
        while next_source or next_copy:
            # Compaction keeps the bounds of a batch, so batches pair up by their base offsets. Each
            # pass takes the lowest base offset; a cluster without a batch there contributes None.
            base_offset = min(
                batch.stored.base_offset for batch in (next_source, next_copy) if batch
            )
            source_batch, copy_batch = (
                batch if batch and batch.stored.base_offset == base_offset else None
                for batch in (next_source, next_copy)
            )
            if difference := self._compare_batches(source_batch, copy_batch):
                return difference
            next_source = await source.next() if source_batch else next_source
            next_copy = await copy.next() if copy_batch else next_copy
        return await self._key_difference()

    def _compare_batches(self, source_batch: Batch | None, copy_batch: Batch | None) -> str | None:
        """Describes the first difference between two batches with one base offset, or returns None.

        A batch is None if its cluster has none at that offset. In a compacted partition, a record
        that only one cluster has is not a difference. There, this also updates `_latest`, which
        `_key_difference` compares in the end.
        """
        if source_batch and copy_batch and source_batch.is_aborted != copy_batch.is_aborted:
            return f"the transaction at offset {source_batch.stored.base_offset} is aborted on only one side"
        is_same = (
            source_batch
            and copy_batch
            and source_batch.stored.data.tobytes() == copy_batch.stored.data.tobytes()
        )
        if is_same and not self._is_compacted:
            return None
        original = {record.offset: record for record in self._records(source_batch)}
        copied = (
            original if is_same else {record.offset: record for record in self._records(copy_batch)}
        )
        for offset in sorted(original.keys() | copied.keys()):
            source_record, copy_record = original.get(offset), copied.get(offset)
            if source_record and copy_record and source_record != copy_record:
                return f"the records at offset {offset} differ"
            if not self._is_compacted and not (source_record and copy_record):
                return f"only the {'source' if source_record else 'copy'} has offset {offset}"
        if self._is_compacted:
            source_latest, copy_latest = self._latest
            if source_batch and _is_committed(source_batch):
                _note_latest(source_latest, original)
            if copy_batch and _is_committed(copy_batch):
                _note_latest(copy_latest, copied)
        return None

    async def _key_difference(self) -> str | None:
        """Describes the first key whose latest record differs between the clusters, or returns None.

        A key is excused if either cluster has a newer record for it after the compared range,
        because compaction may already have removed the older record.
        """
        source_latest, copy_latest = self._latest
        differing = {key for key, _ in source_latest.items() ^ copy_latest.items()}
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
        at_source = {source_latest[key] for key in differing if key in source_latest}
        at_copy = {copy_latest[key] for key in differing if key in copy_latest}
        offset = min(at_source | at_copy)
        side = "source" if offset in at_source else "copy"
        return f"only at the {side} is offset {offset} the latest record of its key"

    def _records(self, batch: Batch | None) -> Iterator[Record]:
        if batch is not None:
            yield from (
                record for record in open_batch(batch.stored) if record.offset in self._offsets
            )


def _note_latest(latest: dict[bytes, int], records: Mapping[int, Record]) -> None:
    """Stores each record's offset in `latest` by key digest. A tombstone removes its key."""
    for record in records.values():
        if record.key is not None:
            key = _key(record)
            latest.pop(key, None)
            if record.value is not None:
                latest[key] = record.offset


def _is_committed(batch: Batch) -> bool:
    return not (batch.is_aborted or batch.stored.is_control)


def _key(record: Record) -> bytes:
    """A digest of the key, which bounds the memory for each."""
    return hashlib.blake2b(record.key or b"", digest_size=16).digest()
