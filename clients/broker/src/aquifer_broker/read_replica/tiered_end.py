"""Reads the lineage and the open transactions at the end of a source's tiered records.

That state is the *tiered end*. The lineage comes from a segment's leader epoch checkpoint, and the
last stable offset from its producer snapshot. An *extent* is a partition's range of tiered offsets
at the source, with an exclusive end.
"""

import asyncio
from collections.abc import Iterator, Sequence
from typing import Final

from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.errors import AquiferError, CorruptIndexError, UnavailableError
from aquifer_core.formats.log_dir.producer_rows import open_transactions
from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochCache, LeaderEpochEntry
from aquifer_core.ports import RemoteLogMetadataManager, RemoteStorageManager
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_broker.log.tail.remote_only import TieredEnd
from aquifer_broker.read_replica.damage import Damage, DamagedPartitions, is_loss
from aquifer_broker.read_replica.listed_lineage import listed_lineage
from aquifer_broker.tiering.restore import remote_part

_TRIED_IN_A_ROW: Final = 32


class TieredEnds:
    """Reads the state at a partition's tiered end.

    That usually costs one lookup, and two indexes of the last segment. If those indexes are lost,
    the state comes from the metadata and the indexes of earlier segments.

    Attributes:
        damaged: The partitions in which a lost segment was met.
    """

    def __init__(
        self,
        metadata: RemoteLogMetadataManager,
        storage: RemoteStorageManager,
        damaged: DamagedPartitions | None = None,
    ) -> None:
        self._metadata = metadata
        self._storage = storage
        self.damaged = damaged or DamagedPartitions()

    async def read(self, tip: TopicIdPartition, extent: SourceRange) -> TieredEnd:
        """Returns a partition's tiered end, and records in `damaged` whether a segment was lost.

        For a damaged partition, a recent result is reused.

        Raises:
            AquiferError: A service is unavailable, or too much is lost to serve anything.
        """
        damage = self.damaged.recent(tip, extent)
        if damage is None:
            load = _Load(self._metadata, self._storage, tip, extent)
            end = await load.run()
            if load.loss is None:
                assert end is not None
                self.damaged.note(tip, None)
                return end
            offset, cause = load.loss
            is_accepted = any(gap.accepted and offset in gap.offsets for gap in extent.gaps)
            # `is_unlisted` means that the metadata lacks the last segment. It may be lost, or
            # may just have been deleted. It is reported only if the previous load found damage too.
            is_certain = not load.is_unlisted or tip in self.damaged
            is_reported = is_certain and not is_accepted
            damage = Damage(
                extent=extent, offset=offset, cause=cause, end=end, is_reported=is_reported
            )
            self.damaged.note(tip, damage)
        if damage.end is None:
            raise UnavailableError(f"{tip} cannot be served: {damage.cause}")
        return damage.end


class _Load:
    """One reading of a tiered end.

    Attributes:
        loss: The lowest offset that was found lost, and the cause.
        is_unlisted: Metadata has no segment with the last offset.
    """

    def __init__(
        self,
        metadata: RemoteLogMetadataManager,
        storage: RemoteStorageManager,
        tip: TopicIdPartition,
        extent: SourceRange,
    ) -> None:
        self._metadata = metadata
        self._storage = storage
        self._tip = tip
        self._extent = extent
        self._listing: Sequence[RemoteLogSegmentMetadata] | None = None
        self.loss: tuple[int, str] | None = None
        self.is_unlisted = False

    async def run(self) -> TieredEnd | None:
        """Returns the tiered end, or None if a loss leaves the lineage or the stable offset unknown.

        Both come from the last segment if possible, and otherwise from earlier segments.
        """
        extent = self._extent
        start, end = extent.start_offset, extent.end_offset
        # If a leader epoch is known to begin at `end`, it becomes the lineage's last entry.
        next_epoch_entries = (
            [LeaderEpochEntry(extent.next_epoch, end)] if extent.next_epoch >= 0 else []
        )
        if end <= start:  # Nothing is tiered.
            return TieredEnd(end, end, next_epoch_entries)
        last_segment = await self._metadata.remote_log_segment_metadata(
            self._tip, extent.last_epoch, end - 1
        )
        epochs = stable_offset = None
        if last_segment is None:
            self.loss = (end - 1, "the source has no segment with it")
            self.is_unlisted = True
        elif last_segment.end_offset + 1 == end:
            epochs, stable_offset = await asyncio.gather(
                self._stored_lineage(last_segment), self._stable_offset(last_segment)
            )
        else:
            # The segment reaches past the extent, so its snapshot does not describe the end.
            epochs = await self._stored_lineage(last_segment)
        if epochs is None:
            epochs = await self._derived_lineage()
        if epochs is None:
            return None
        tiered_epochs = (entry for entry in epochs if entry.start_offset < end)
        lineage = LeaderEpochCache([*tiered_epochs, *next_epoch_entries])
        if stable_offset is None:
            stable_offset = await self._earlier_stable_offset(lineage)
        return None if stable_offset is None else TieredEnd(end, stable_offset, lineage.entries)

    async def _segments(self) -> Sequence[RemoteLogSegmentMetadata]:
        if self._listing is None:
            self._listing = (await remote_part.find_remote_part(self._metadata, self._tip)).finished
        return self._listing

    async def _stored_lineage(
        self, segment: RemoteLogSegmentMetadata
    ) -> Sequence[LeaderEpochEntry] | None:
        """Returns the lineage that is stored with a segment, or None if the segment is lost."""
        try:
            return await remote_part.fetch_lineage(
                self._metadata, self._storage, segment, self._extent.start_offset
            )
        except AquiferError as error:
            self._note_loss(segment, error)
            return None

    async def _derived_lineage(self) -> Sequence[LeaderEpochEntry] | None:
        """Reconstructs the lineage from the metadata of all segments, or returns None if it cannot.

        If the metadata leaves the oldest epochs ambiguous, they are taken from a readable
        checkpoint.
        """
        extent, segments = self._extent, await self._segments()
        lineage, is_whole = listed_lineage(segments, extent.last_epoch, extent.end_offset)
        oldest = lineage[0]
        if is_whole or oldest.start_offset <= extent.start_offset:
            return lineage
        # Any segment with one of the known epochs has a checkpoint that says what came before.
        epochs = {entry.epoch for entry in lineage}
        witnesses = [segment for segment in segments if epochs & set(segment.segment_leader_epochs)]
        for segment in _spread(witnesses):
            if (stored := await self._stored_lineage(segment)) is not None:
                return [*(entry for entry in stored if entry.epoch < oldest.epoch), *lineage]
        return None

    async def _earlier_stable_offset(self, lineage: LeaderEpochCache) -> int | None:
        """Returns a lower bound of the last stable offset, from the snapshots of earlier segments.

        The newest readable snapshot is used. If none is readable, the only bound is the extent's
        start. Returns None if that bound would hide a loss.
        """
        start, end = self._extent.start_offset, self._extent.end_offset
        earlier = [
            segment
            for segment in await self._segments()
            if start <= segment.end_offset < end - 1 and _ends_in(segment, lineage)
        ]
        earlier.sort(key=lambda segment: segment.end_offset, reverse=True)
        for segment in _spread(earlier):
            if (stable_offset := await self._stable_offset(segment)) is not None:
                return stable_offset
        # With the stable offset at the start, read_committed consumers see an empty log. After
        # a loss, that is right only if an operator has accepted the loss of the whole extent.
        is_given_up = any(
            gap.accepted and gap.start_offset <= start and end <= gap.end_offset
            for gap in self._extent.gaps
        )
        return start if self.loss is None or is_given_up else None

    async def _stable_offset(self, segment: RemoteLogSegmentMetadata) -> int | None:
        """Returns the last stable offset of a log that ends with this segment; None without a valid snapshot."""
        try:
            snapshot = await remote_part.fetch_producer_snapshot(self._storage, segment)
        except AquiferError as error:
            self._note_loss(segment, error)
            return None
        try:
            transactions = open_transactions(snapshot or b"")
        except CorruptIndexError:
            return None
        # The snapshot lists the transactions that are open at the segment's end. For some, it also
        # says how they ended later (`committed` is not None). Normally all count as open. But if a
        # later segment is lost, their markers may be lost with it. Those with a known outcome then
        # count as ended, and `SegmentOutcomes` hides the aborted records from consumers.
        is_before_loss = self.loss is not None and segment.end_offset < self.loss[0]
        open_first_offsets = (
            first_offset
            for _, _, first_offset, committed in transactions
            if committed is None or not is_before_loss
        )
        return min(open_first_offsets, default=segment.end_offset + 1)

    def _note_loss(self, segment: RemoteLogSegmentMetadata, error: AquiferError) -> None:
        """Records a segment's loss. Any other error, such as an outage, is raised."""
        if not is_loss(error):
            raise error
        offset = max(segment.start_offset, self._extent.start_offset)
        if self.loss is None or offset < self.loss[0]:
            self.loss = offset, error.message


def _ends_in(segment: RemoteLogSegmentMetadata, lineage: LeaderEpochCache) -> bool:
    """Whether the lineage has the segment's last record."""
    epoch = lineage.epoch_for_offset(segment.end_offset)
    bounds = None if epoch is None else segment.epoch_ranges().get(epoch)
    return bounds is not None and bounds[0] <= bounds[1] == segment.end_offset


def _spread(segments: Sequence[RemoteLogSegmentMetadata]) -> Iterator[RemoteLogSegmentMetadata]:
    """Yields a sample of segments for the caller to try until one is readable.

    The sample has the first `_TRIED_IN_A_ROW` segments, then segments at growing intervals, and
    always the last one. If all segments are lost, the caller thus makes only a few requests.
    """
    index = 0
    while index < len(segments) - 1:
        yield segments[index]
        index += 1 if index < _TRIED_IN_A_ROW else index // 4
    yield from segments[-1:]
