"""Assembles a segment in a scratch file, because its size is declared before it is uploaded."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from typing import IO, Final

from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.formats.indexes.builder import IndexBuilder
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction, encode_entry
from aquifer_core.segment import LogSegmentData

_PIECE_BYTES: Final = 1 << 20
_SMALL_BYTES: Final = 64 << 10
"""A scratch file of this size is still in memory."""


class SegmentFile:
    """A segment's batches and indexes. Once all batches are appended, it implements `LogSource`.

    Attributes:
        aborted: The aborted transactions whose markers it has, by the marker's offset.
    """

    def __init__(
        self,
        base_offset: int,
        aborted: Iterable[AbortedTransaction],
        file: IO[bytes],
        index_interval_bytes: int,
    ) -> None:
        self.size_bytes = 0
        self.aborted = {transaction.last_offset: transaction for transaction in aborted}
        self._file = file
        self._indexes = IndexBuilder(base_offset, index_interval_bytes)

    @property
    def max_timestamp_ms(self) -> int:
        """The largest timestamp; -1 while no batch has one."""
        return self._indexes.max_timestamp_ms

    def append(self, batch: RecordBatch) -> None:
        """Appends a batch. This blocks on the scratch file."""
        self._indexes.add(self.size_bytes, batch.last_offset, batch.max_timestamp_ms)
        self.size_bytes += self._file.write(batch.data)

    def data(self, *, producer_snapshot: bytes | None, leader_epochs: bytes) -> LogSegmentData:
        """Returns the segment and its indexes for the upload, once all batches are appended.

        The arguments are the producer snapshot and the leader epochs at the segment's end.
        """
        offset_index, time_index = self._indexes.finish()
        return LogSegmentData(
            log_segment=self,
            offset_index=offset_index,
            time_index=time_index,
            transaction_index=b"".join(map(encode_entry, self.aborted.values())) or None,
            producer_snapshot=producer_snapshot,
            leader_epochs=leader_epochs,
        )

    async def chunks(self) -> AsyncIterator[bytes | memoryview]:
        """Yields the segment's bytes. A file that may be on disk is read in a thread."""
        if self.size_bytes < _SMALL_BYTES:
            self._file.seek(0)
            yield self._file.read()
            return
        await asyncio.to_thread(self._file.seek, 0)
        while piece := await asyncio.to_thread(self._file.read, _PIECE_BYTES):
            yield piece
