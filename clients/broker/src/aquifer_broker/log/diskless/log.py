"""The diskless part of a partition log: references to WAL files, their release, and record reads."""

import asyncio
from collections.abc import Collection, Container, Iterable
from typing import Protocol

from aquifer_core.cluster_metadata.gaps import merged
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.errors import ErrorReason, UnavailableError
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.journal.placeholder import Coordinates
from aquifer_core.producers.gaps import has_sequence_gap

from aquifer_broker.log.dirs.guard import LogGuard
from aquifer_broker.log.diskless.admission import find_commit
from aquifer_broker.log.diskless.segment import DisklessSegment
from aquifer_broker.log.state import LogState
from aquifer_broker.log.values import AppendInfo, FetchIsolation


class RecordSource(Protocol):
    """Materialises the committed batches of one log."""

    def prepare(
        self, segment: DisklessSegment, batches: range, reach_bytes: int = 0
    ) -> asyncio.Future[None] | None:
        """Starts a download if the first batch, or one within `reach_bytes`, is not cached."""

    async def read(self, segment: DisklessSegment, batches: range, *, keep: bool = True) -> Buffer:
        """One or more leading batches of a range; `keep` adds a download to the cache.

        Raises:
            OffsetOutOfRangeError: They have left the local log.
            UnavailableError: They cannot be read now.
        """


class JournalLink(Protocol):
    """Connects a copy to the coordinator that orders its batches. A method that cannot keep its promise raises `UnavailableError`."""

    async def await_acknowledged(self) -> None:
        """Waits, but only briefly, for all copies of this broker to reach their present `acknowledged_end`."""

    async def catch_up(self) -> None:
        """Returns once the copy has every record that was acknowledged before the call."""

    async def await_mirror(self) -> None:
        """Returns once a rebuild would give the copy's records the same offsets. Only then may they be tiered."""

    async def raise_start(self, offset: int) -> None:
        """Returns once the journal and the copy have this log start, or a higher one. It must not exceed the copy's end."""


class DisklessLog:
    """Available on every `PartitionLog`, whatever the topic's current mode.

    Attributes:
        source: Set when the partition is hosted by a broker with access to WAL files.
        recorded_start: The log start offset that the metadata service is known to have.
        journal: Set if the log is a copy of a coordinated partition.
        acknowledged_end: How far the copy must get to hold what this broker has acknowledged to producers.
        is_ready: The copy has reached the journal's end once.
        joined_epoch: The leader epoch that the journal has recorded and this copy has reached.
    """

    def __init__(self, state: LogState, guard: LogGuard) -> None:
        self.source: RecordSource | None = None
        self.recorded_start = 0
        self.journal: JournalLink | None = None
        self.acknowledged_end = 0
        self.is_ready = False
        self.joined_epoch = -1
        self._state = state
        self._guard = guard

    @property
    def segments(self) -> Collection[DisklessSegment]:
        """The segments that hold placeholders, oldest first."""
        return self._state.segments.diskless.values()

    @property
    def journal_if_behind(self) -> JournalLink | None:
        """Set while a copy is short of `acknowledged_end`."""
        return self.journal if self.acknowledged_end > self._state.high_watermark else None

    @property
    def floor(self) -> int:
        """Files of this WAL epoch and earlier ones are refused."""
        return self._state.wal_floor

    @property
    def released_offset(self) -> int:
        """Records below it are proven to be tiered or deleted."""
        return self._state.wal_released_offset

    @property
    def history_start(self) -> int:
        """Offset of the first batch on this disk, readable or not."""
        return self._state.segments.first.base_offset

    def raise_floor(self, floor: int) -> None:
        """A lower value changes nothing."""
        self._state.wal_floor = max(self._state.wal_floor, floor)

    def release(self, offset: int) -> None:
        """Gives up the WAL files of committed records below an offset."""
        state = self._state
        state.wal_released_offset = max(self.released_offset, min(offset, state.high_watermark))

    def references(self) -> frozenset[WalFileId]:
        """The files of all unreleased placeholders up to the log end, committed or not.

        Raises:
            CorruptRecordError: They are not all known.
        """
        files: set[WalFileId] = set()
        for segment in self.segments:
            if self._state.end_of(segment.segment) > self.released_offset:
                segment.check()
                files.update(filter(None, segment.files[segment.number_of(self.released_offset) :]))
        return frozenset(files)

    def offsets_in(self, files: Container[WalFileId | None]) -> list[range]:
        """The committed offsets that are neither tiered nor deleted, and that these files hold."""
        first = max(self.released_offset, self._state.log_start_offset)
        return merged(
            range(
                max(first, segment.offsets[number]),
                min(segment.offsets[number + 1], self._state.high_watermark),
            )
            for segment in self.segments
            for number, file in enumerate(segment.files)
            if file in files
        )

    def give_up(self, segment: DisklessSegment, lost: Iterable[range]) -> None:
        """Serves and tiers fillers for the batches of a segment that end in these offsets. Reads in progress are repeated."""
        if self._state.segments.diskless.get(segment.segment) is segment:
            numbers = (
                number
                for each in lost
                for number in range(segment.number_of(each.start), segment.number_of(each.stop))
                if segment.files[number]
            )
            with self._guard:
                self._state.segments.diskless[segment.segment] = segment.without(numbers)

    def find(self, stored: Coordinates) -> AppendInfo | None:
        """The result of an earlier commit."""
        with self._guard:
            return find_commit(self._state, stored)

    def has_placeholder(self, stored: Coordinates) -> bool:
        """Whether a batch was appended. Needs no disk read for an uploader's latest batch."""
        with self._guard:
            return any(stored in each for each in reversed(self._state.segments.diskless.values()))

    def knows_producer(self, producer_id: int) -> bool:
        """Whether the log can check the producer's sequences."""
        return self._state.producers.get(producer_id) is not None

    def has_sequence_gap(self, batch: RecordBatch) -> bool:
        """Whether earlier batches of an idempotent producer are missing."""
        return has_sequence_gap(self._state.producers.get(batch.producer_id), batch)

    def placeholders(self, segment: DisklessSegment, batches: range) -> list[RecordBatch]:
        """Reads batches as they are on the disk.

        Raises:
            UnavailableError: The segment was deleted, truncated or moved.
        """
        if self._state.segments.diskless.get(segment.segment) is not segment:
            raise UnavailableError(
                f"a segment of {self._state.topic_id_partition} changed during the read; retry",
                reason=ErrorReason.NOT_READY,
            )
        with self._guard:
            return segment.read(batches)

    def locate(
        self, offset: int, isolation: FetchIsolation
    ) -> tuple[DisklessSegment, range] | None:
        """The batches of a diskless segment that a consumer may read from an offset on."""
        state = self._state
        if not state.segments.diskless or isolation is FetchIsolation.LOG_END:
            return None
        bound = state.upper_bound(isolation)
        if not state.local_log_start_offset <= offset < bound:
            return None
        active = state.segments.diskless.get(state.segments.active)
        if active is not None and active.offsets[0] <= offset < active.offsets[-1]:
            return active, range(active.number_of(offset), active.number_of(bound))
        for each in state.segments_in_step(offset):
            if each.base_offset >= bound:
                break
            segment = state.segments.diskless.get(each)
            if segment is None:
                with self._guard:
                    place = each.find_records(offset, bound)
                if place is not None and not place.is_empty:
                    return None
            elif offset < segment.end_offset:
                return segment, range(segment.number_of(offset), segment.number_of(bound))
            else:
                segment.check()
        return None

    def prepare(
        self, offset: int, isolation: FetchIsolation, reach_bytes: int = 0
    ) -> asyncio.Future[None] | None:
        """The download, if any, that a read at an offset needs for its first batch or for `reach_bytes`."""
        located = self.locate(offset, isolation)
        if located is None or not located[1] or self.source is None:
            return None
        return self.source.prepare(*located, reach_bytes)

    async def records(
        self, segment: DisklessSegment, batches: range, *, keep: bool = True
    ) -> Buffer:
        if self.source is None:
            raise UnavailableError(
                f"{self._state.topic_id_partition} has diskless records, but this broker cannot reach"
                " WAL files; set remote.log.storage.enable=true and the storage endpoints",
                reason=ErrorReason.NOT_READY,
            )
        return await self.source.read(segment, batches, keep=keep)
