"""Assembles a rewritten segment in a scratch file, because its size is declared before it is uploaded."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from dataclasses import replace
from typing import IO, Final

from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.formats.indexes.builder import IndexBuilder
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction, encode_entry
from aquifer_core.ids import RemoteLogSegmentId
from aquifer_core.segment import LogSegmentData, RemoteLogSegmentMetadata, SegmentRewrite

from aquifer_manager.domain.rewrite.stretches import Stretch

_PIECE_BYTES: Final = 1 << 20

BatchRule = Callable[[RecordBatch], RecordBatch | None]
"""Returns the same batch, a rewritten one, or None to drop it."""


class Output:
    """A rewritten segment that is being assembled. Once all batches are added, it implements `LogSource`.

    Attributes:
        is_changed: The rule has rewritten or dropped a batch.
        has_transactions: A batch of the inputs is transactional, or a control batch.
    """

    def __init__(
        self,
        inputs: Sequence[Stretch],
        aborted: Iterable[AbortedTransaction],
        file: IO[bytes],
        index_interval_bytes: int,
    ) -> None:
        """`aborted` has the transactions whose markers are in the inputs."""
        self.inputs = inputs
        self.size_bytes = 0
        self.is_changed = self.has_transactions = False
        self._file = file
        self._aborted = {transaction.last_offset: transaction for transaction in aborted}
        self._indexes = IndexBuilder(inputs[0].start, index_interval_bytes)

    def add(self, batches: Iterable[RecordBatch], rule: BatchRule | None) -> None:
        """Appends the batches that the rule keeps. This blocks on the scratch file."""
        for batch in batches:
            self.has_transactions |= batch.is_transactional or batch.is_control
            kept = batch if rule is None else rule(batch)
            self.is_changed |= kept is not batch
            if kept is None:
                self._aborted.pop(batch.base_offset, None)
                continue
            self._indexes.add(self.size_bytes, kept.last_offset, kept.max_timestamp_ms)
            self.size_bytes += self._file.write(kept.data)

    def metadata(
        self, rewrite: SegmentRewrite, broker_id: int, now_ms: int
    ) -> RemoteLogSegmentMetadata:
        """Returns the metadata under a new id. It covers all offsets and leader epochs of the inputs, whatever records are left."""
        segments = [segment for stretch in self.inputs for segment in stretch.segments]
        epochs: dict[int, int] = {}
        for segment in segments:
            epochs = {**segment.segment_leader_epochs, **epochs}
        newest_ms = max(stretch.newest_ms for stretch in self.inputs)
        if self.is_changed and self._indexes.max_timestamp_ms >= 0:
            newest_ms = self._indexes.max_timestamp_ms
        oldest_ms = min(stretch.rewrite.oldest_timestamp_ms for stretch in self.inputs)
        return RemoteLogSegmentMetadata(
            segment_id=RemoteLogSegmentId.generate(segments[0].topic_id_partition),
            start_offset=self.inputs[0].start,
            end_offset=self.inputs[-1].stop - 1,
            broker_id=broker_id,
            max_timestamp_ms=newest_ms,
            event_timestamp_ms=now_ms,
            segment_size_bytes=self.size_bytes,
            segment_leader_epochs=epochs,
            txn_index_empty=not self._aborted,
            rewrite=replace(rewrite, oldest_timestamp_ms=oldest_ms),
        )

    def data(self, *, producer_snapshot: bytes | None, leader_epochs: bytes) -> LogSegmentData:
        """The parts to upload, given those of the last input."""
        offset_index, time_index = self._indexes.finish()
        return LogSegmentData(
            log_segment=self,
            offset_index=offset_index,
            time_index=time_index,
            transaction_index=b"".join(map(encode_entry, self._aborted.values())) or None,
            producer_snapshot=producer_snapshot,
            leader_epochs=leader_epochs,
        )

    async def chunks(self) -> AsyncIterator[bytes | memoryview]:
        await asyncio.to_thread(self._file.seek, 0)
        while piece := await asyncio.to_thread(self._file.read, _PIECE_BYTES):
            yield piece
