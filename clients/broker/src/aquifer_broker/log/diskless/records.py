"""The records of a log that are in WAL files: references to the files, their release, and reads."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Collection, Container, Iterable, Sequence
from typing import NamedTuple, Protocol

from aquifer_core.cluster_metadata.gaps import merged
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.errors import ErrorReason, UnavailableError
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction

from aquifer_broker.log.base_state import BaseState
from aquifer_broker.log.diskless.batches import WalBatches
from aquifer_broker.log.values import FetchIsolation, LogRead

Located = tuple[WalBatches, range]


class Missing(NamedTuple):
    """The download that a read needs. `cached_bytes` at the start of the read are already cached."""

    download: asyncio.Future[None]
    cached_bytes: int


class RecordSource(Protocol):
    """Materialises the committed batches of one log."""

    def from_memory(self, segment: WalBatches, batches: range) -> bytes:
        """The leading batches that need neither the disk nor the store."""

    def prepare(self, segment: WalBatches, batches: range) -> Missing | None:
        """Starts a download if a batch is not cached."""

    async def read(self, segment: WalBatches, batches: range) -> bytes:
        """Reads at least the first batch of a range, and possibly the following ones.

        Raises:
            OffsetOutOfRangeError: They have left the local log.
            UnavailableError: They cannot be read now.
        """


class WalRecords(ABC):
    """The batches of a log that are in WAL files. Every log has one, whatever the topic's mode.

    A `segment` here is the in-memory index of one segment's batches, and `batches` is a range of
    batch numbers in it. Records are *released* once they are proven to be tiered or deleted, so
    that they need no WAL file.

    Attributes:
        source: Reads the batches. It is set when the partition is hosted by a broker with access to
            WAL files.
        recorded_start: The log start offset that the metadata service is known to have.
    """

    def __init__(self, state: BaseState) -> None:
        self.source: RecordSource | None = None
        self.recorded_start = 0
        self._state = state

    @property
    @abstractmethod
    def segments(self) -> Collection[WalBatches]:
        """The segments that have batches in WAL files, oldest first."""

    @property
    @abstractmethod
    def history_start(self) -> int:
        """Offset of the first batch that this broker knows, readable or not."""

    @abstractmethod
    def locate(self, offset: int, isolation: FetchIsolation) -> Located | None:
        """Returns the segment and the batch numbers that a consumer may read from `offset` on.

        Returns None if those records are not in WAL files.
        """

    @abstractmethod
    def aborted_between(self, start_offset: int, end_offset: int) -> Sequence[AbortedTransaction]:
        """The aborted transactions that a read of local batches must carry."""

    @abstractmethod
    def _end_of(self, segment: WalBatches) -> int:
        """Where the next segment begins, or the log ends."""

    @abstractmethod
    def _replace(self, segment: WalBatches, lost: Iterable[int]) -> None:
        """Replaces `segment`, if the log still has it, by a copy with fillers for the `lost` batches."""

    @property
    def floor(self) -> int:
        """The newest fenced WAL epoch.

        Files of this epoch and earlier ones are refused, because they may be deleted.
        """
        return self._state.wal_floor

    @property
    def released_offset(self) -> int:
        """The offset below which records are proven to be tiered or deleted, and so need no WAL file."""
        return self._state.wal_released_offset

    def raise_floor(self, floor: int) -> None:
        """Raises `floor`. A lower value changes nothing."""
        self._state.wal_floor = max(self._state.wal_floor, floor)

    def release(self, offset: int) -> None:
        """Gives up the WAL files of committed records below an offset."""
        state = self._state
        state.wal_released_offset = max(self.released_offset, min(offset, state.high_watermark))

    async def load(self) -> None:
        """Brings all unreleased batches into memory. Call it before `references` and `offsets_in`."""
        return

    def references(self) -> frozenset[WalFileId]:
        """The files of all unreleased batches up to the log end, committed or not.

        Raises:
            CorruptRecordError: A segment is corrupt, so some files are unknown.
        """
        files: set[WalFileId] = set()
        for segment in self.segments:
            if self._end_of(segment) > self.released_offset:
                segment.check()
                # `files` has an item for each batch. The filter drops the None of control batches.
                files.update(filter(None, segment.files[segment.number_of(self.released_offset) :]))
        return frozenset(files)

    def offsets_in(self, files: Container[WalFileId | None]) -> list[range]:
        """Returns the ranges of committed offsets in `files` that are neither tiered nor deleted."""
        first_needed_offset = max(self.released_offset, self._state.log_start_offset)
        # Each batch in one of the files gives one range, clipped to the needed, committed offsets.
        return merged(
            range(
                max(first_needed_offset, segment.offsets[number]),
                min(segment.offsets[number + 1], self._state.high_watermark),
            )
            for segment in self.segments
            for number, file in enumerate(segment.files)
            if file in files
        )

    def give_up(self, segment: WalBatches, lost: Iterable[range]) -> None:
        """Replaces the batches that end in the `lost` offset ranges with fillers.

        A *filler* is a control batch that spans the same offsets. Reads and tiering then get the
        fillers, and reads in progress are repeated.
        """
        lost_batch_numbers = (
            number
            for gap in lost
            for number in range(segment.number_of(gap.start), segment.number_of(gap.stop))
            if segment.files[number]
        )
        self._replace(segment, lost_batch_numbers)

    def read_now(self, offset: int, max_bytes: int, isolation: FetchIsolation) -> bytes | None:
        """Returns all readable batches from `offset` on, without I/O, or else None.

        They must all be in memory, in one segment, and fit in `max_bytes`.
        """
        if (located := self.locate(offset, isolation)) is None or self.source is None:
            return None
        segment, batches = located
        size_bytes = segment.size_of(batches)
        if size_bytes > max_bytes or segment.offsets[-1] < self._state.high_watermark:
            return None
        records = self.source.from_memory(segment, batches)
        return records if len(records) == size_bytes > 0 else None

    def prepare(self, offset: int, isolation: FetchIsolation, reach_bytes: int) -> Missing | None:
        """Starts downloading the WAL data that a read at `offset` needs, and returns the download.

        It looks at the batches within `reach_bytes` of the offset, and always at the first batch.
        Returns None if those batches are cached, or are not in WAL files.
        """
        segment, batches = self.locate(offset, isolation) or (None, range(0))
        if segment is None or not batches or self.source is None:
            return None
        return self.source.prepare(segment, segment.limited(batches, reach_bytes))

    async def read(
        self, located: Located, max_bytes: int, *, min_one_batch: bool, isolation: FetchIsolation
    ) -> LogRead:
        """Reads the batches that `locate` found, up to `max_bytes`.

        A first batch that exceeds `max_bytes` is returned only with `min_one_batch`.
        """
        segment, batches = located
        available_bytes = segment.size_of(batches)
        in_older_segment = self._state.upper_bound(isolation) > self._end_of(segment)
        batches = segment.limited(batches, max_bytes)
        if not min_one_batch and segment.size_of(batches) > max_bytes:
            batches = batches[:0]
        offsets = self._state.offsets()
        aborted: Sequence[AbortedTransaction] | None = None
        if isolation is FetchIsolation.TXN_COMMITTED:
            start, end = segment.offsets[batches.start], segment.offsets[batches.stop]
            aborted = self.aborted_between(start, end) if batches else ()
        records = await self.records(segment, batches) if batches else b""
        return LogRead(records, offsets, aborted, available_bytes, in_older_segment)

    async def records(self, segment: WalBatches, batches: range) -> bytes:
        """Reads at least the first of `batches`, and possibly the following ones.

        Raises:
            OffsetOutOfRangeError: The batches have left the local log.
            UnavailableError: They cannot be read now, or this broker cannot reach WAL files.
        """
        if self.source is None:
            raise UnavailableError(
                f"{self._state.topic_id_partition} has diskless records, but this broker cannot reach"
                " WAL files; set remote.log.storage.enable=true and the storage endpoints",
                reason=ErrorReason.NOT_READY,
            )
        return await self.source.read(segment, batches)
