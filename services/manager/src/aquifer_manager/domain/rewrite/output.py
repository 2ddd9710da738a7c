"""Assembles the output of a rewrite: the segment that replaces the input segments."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import IO

from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.ids import RemoteLogSegmentId
from aquifer_core.segment import RemoteLogSegmentMetadata, SegmentRewrite

from aquifer_manager.domain.rewrite.segment_file import SegmentFile
from aquifer_manager.domain.rewrite.stretches import Stretch

BatchRule = Callable[[RecordBatch], RecordBatch | None]
"""Returns the same batch, a rewritten one, or None to drop it."""


class Output(SegmentFile):
    """A rewritten segment that is being assembled.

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
        super().__init__(inputs[0].start, aborted, file, index_interval_bytes)
        self.inputs = inputs
        self.is_changed = self.has_transactions = False

    def add(self, batches: Iterable[RecordBatch], rule: BatchRule | None) -> None:
        """Appends the batches as `rule` returns them, or unchanged if there is no rule.

        This blocks on the scratch file.
        """
        for batch in batches:
            self.has_transactions |= batch.is_transactional or batch.is_control
            kept = batch if rule is None else rule(batch)
            self.is_changed |= kept is not batch
            if kept is None:
                # If the batch was an abort marker, its transaction leaves the index with it.
                self.aborted.pop(batch.base_offset, None)
            else:
                self.append(kept)

    def metadata(
        self, rewrite: SegmentRewrite, broker_id: int, now_ms: int
    ) -> RemoteLogSegmentMetadata:
        """Returns the metadata of the assembled segment, with a new segment id.

        The segment covers all offsets and leader epochs of the inputs, whatever records are left.
        """
        segments = [segment for stretch in self.inputs for segment in stretch.segments]
        epochs: dict[int, int] = {}
        for segment in segments:
            # The first segment that has an epoch decides the epoch's start offset.
            epochs = {**segment.segment_leader_epochs, **epochs}
        newest_ms = max(stretch.newest_ms for stretch in self.inputs)
        if self.is_changed and self.max_timestamp_ms >= 0:
            newest_ms = self.max_timestamp_ms  # the inputs' newest record may have been dropped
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
            txn_index_empty=not self.aborted,
            rewrite=replace(rewrite, oldest_timestamp_ms=oldest_ms),
        )
