"""Carries out the merges and the compaction that are due for a partition.

The inputs are *stretches*: single finished segments, or several whose offsets overlap. A stretch's
`stop` is the offset after its last one. Each group of adjacent stretches is replaced by one output
segment. The producer snapshot at a stretch's end lists the transactions that are open there, and
may record that they abort later.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from typing import IO, Final

from aquifer_core.capabilities.segment_replacement import Replacement
from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.errors import ErrorReason, NotLeaderError, PreconditionError
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.formats.compaction.batch_filter import BatchFilter
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.ports import Clock
from aquifer_core.producers.outcomes import OpenAtEnd
from aquifer_core.producers.state import ProducerState
from aquifer_core.runtime.checked_clock import expiry_time_ms
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import IndexType, SegmentRewrite

from aquifer_manager.domain.partitions.registry import Registry
from aquifer_manager.domain.ports import Telemetry
from aquifer_manager.domain.rewrite.backlog import Backlog
from aquifer_manager.domain.rewrite.inputs import Inputs, Transactions
from aquifer_manager.domain.rewrite.output import BatchRule, Output
from aquifer_manager.domain.rewrite.replacer import Replacer
from aquifer_manager.domain.rewrite.stretches import Stretch, size_of
from aquifer_manager.domain.scheduling.tasks import ActionKind, TaskAction

_NO_DELETE_HORIZON: Final = -1


@dataclass(frozen=True, slots=True, kw_only=True)
class RewriteParts:
    """The components that rewrite runs share.

    Attributes:
        scratch: Opens an empty file that is gone once it is closed.
        buffer_bytes: The maximum memory for the keys of one compaction pass.
    """

    registry: Registry
    inputs: Inputs
    replacer: Replacer
    scratch: Callable[[], IO[bytes]]
    buffer_bytes: int
    clock: Clock
    telemetry: Telemetry


class RewriteRun:
    """One run of rewrites for a partition.

    If a method raises `AquiferError`, the segments replaced until then stay replaced.
    """

    def __init__(self, parts: RewriteParts, backlog: Backlog) -> None:
        self.actions: list[TaskAction] = []
        self._parts = parts
        self._inputs = parts.inputs
        self._limits = backlog.limits
        self._tip = backlog.log.topic_id_partition
        self._kept_start = backlog.kept_start_offset
        # This is the partition's highest generation before the run.
        self._generation = max(
            (segment.generation for stretch in backlog.stretches for segment in stretch.segments),
            default=0,
        )

    async def merge(self, group: Sequence[Stretch]) -> None:
        """Replaces adjacent stretches with one segment. A single stretch is only trimmed.

        Batches that end below the kept start are dropped, and all others are copied unchanged.
        """
        with self._span("merge segments", group), self._parts.scratch() as file:
            aborted = [entry for stretch in group for entry in await self._inputs.aborted(stretch)]
            output = await self._write(group, aborted, file, None)
            # The output keeps only the last input's producer snapshot. The merge is refused if an
            # earlier snapshot is the only record that a transaction has aborted.
            if len(group) > 1 and await self._may_have_open_transactions(output):
                open_at_ends = [await self._inputs.open_at_end(stretch) for stretch in group]
                _check_outcomes(group, aborted, open_at_ends)
            # A trim does not count as a merge, and keeps the stretch's rewrite history.
            merges = max(stretch.rewrite.merges for stretch in group) + (len(group) > 1)
            rewrite = group[0].rewrite if len(group) == 1 else SegmentRewrite()
            await self._replace(output, replace(rewrite, merges=merges), ActionKind.MERGED)

    async def compact(self, stretches: Sequence[Stretch]) -> None:
        """Makes one compaction pass over the stretches, as far as their keys could be indexed.

        The oldest stretches are replaced first, so that a value is gone before its tombstone, and a
        transaction's data before its marker.
        """
        with self._span("compact", stretches):
            transactions = [await self._inputs.transactions(stretch) for stretch in stretches]
            batch_filter = await self._index(stretches, transactions)
            stretches = [
                stretch for stretch in stretches if stretch.start < batch_filter.end_offset
            ]
            position = 0
            while position < len(stretches):
                group = self._limits.fitting(stretches, position, self._limits.compaction_span_ms)
                await self._compact_group(
                    group, transactions[position : position + len(group)], batch_filter
                )
                position += len(group)

    async def _may_have_open_transactions(self, output: Output) -> bool:
        """Whether a transaction may be open at the end of any input of `output`.

        The answer is False only if no transaction is open at the end of the first input, and no
        later batch is transactional. The batches below the kept start were not read. If the kept
        start lies beyond the first input, one of those batches may have opened a transaction.
        """
        first = output.inputs[0]
        if output.has_transactions or self._kept_start > first.stop:
            return True
        # An empty `OpenAtEnd` means that nothing is open. A missing snapshot (None) proves nothing.
        return await self._inputs.open_at_end(first) != OpenAtEnd()

    async def _index(
        self, stretches: Sequence[Stretch], transactions: Sequence[Transactions]
    ) -> BatchFilter:
        """Builds the filter of one compaction pass, by indexing the keys of the dirty records.

        The filter knows the latest offset of each key that was written since the last compaction.
        Its `end_offset` is where the pass ends: at the end of the stretches, at the first
        transaction with an unknown outcome, or where the memory for keys ran out.

        Raises:
            PreconditionError: A transaction with an unknown outcome blocks all dirty records.
        """
        dirty_start, decided_end = (
            first_dirty_offset(stretches),
            _decided_until(stretches, transactions),
        )
        if decided_end <= dirty_start < stretches[-1].stop:
            raise PreconditionError(
                f"{self._tip} cannot be compacted from offset {decided_end} on, because no segment "
                "records the outcome of a transaction there; this ends when a later segment is "
                "tiered, unless records are missing after it",
                reason=ErrorReason.OFFSET_CONSTRAINT,
            )
        # As in Kafka, compaction keeps the last batch of each producer that the log remembers.
        snapshot = await self._inputs.at_end(stretches[-1], IndexType.PRODUCER_SNAPSHOT)
        producers = (
            ProducerState.from_snapshot(decided_end, snapshot).summaries() if snapshot else ()
        )
        clock = self._parts.clock
        now_ms = expiry_time_ms(clock)
        batch_filter = BatchFilter(
            end_offset=decided_end,
            aborted=(
                entry
                for of_stretch in transactions
                for entry in (*of_stretch.aborted, *_aborted_later(of_stretch.open_at_end))
            ),
            producers={
                producer.producer_id: (producer.producer_epoch, producer.last_offset)
                for producer in producers
            },
            now_ms=now_ms,
            # `now_ms` is the cautious time for expiry, and may be behind this manager's clock. The
            # difference is added, so that a new delete horizon is not set too early.
            delete_retention_ms=self._limits.config.delete_retention_ms
            + max(0, clock.now_ms() - now_ms),
        )
        # Indexing no batches only allocates the map of keys, which `index_more` then fills.
        await asyncio.to_thread(batch_filter.index, (), dirty_start, self._parts.buffer_bytes)
        dirty = [stretch for stretch in stretches if stretch.stop > dirty_start]
        async with closing(
            self._inputs.batches(dirty, max(dirty_start, self._kept_start))
        ) as stream:
            async for batches in stream:
                await asyncio.to_thread(batch_filter.index_more, batches, dirty_start)
                is_key_map_full = batch_filter.end_offset < decided_end
                if is_key_map_full:
                    break
        clean = [stretch for stretch in stretches if stretch.start < dirty_start]
        await self._note_last_records(clean, dirty_start, batch_filter)
        return batch_filter

    async def _note_last_records(
        self, clean: Sequence[Stretch], end_offset: int, batch_filter: BatchFilter
    ) -> None:
        """Makes sure that the filter knows the log's last committed record.

        The filter keeps that record even if it is an expired tombstone. If the dirty records had no
        committed one, the clean stretches below `end_offset` are read, newest first, until one of
        them has committed records.
        """

        def note(some_batches: Sequence[RecordBatch]) -> None:
            for batch in some_batches:
                if batch.base_offset < end_offset:
                    batch_filter.note_records(batch)

        for stretch in reversed(clean):
            if batch_filter.last_batch_offset >= 0:  # It has seen a committed record.
                return
            async with closing(self._inputs.batches([stretch], self._kept_start)) as stream:
                async for some_batches in stream:
                    await asyncio.to_thread(note, some_batches)

    async def _compact_group(
        self,
        group: Sequence[Stretch],
        transactions: Sequence[Transactions],
        batch_filter: BatchFilter,
    ) -> None:
        """Compacts adjacent stretches into one segment that replaces them.

        A single stretch is left in place if neither its batches nor its rewrite history would
        change.
        """
        # The filter notes the earliest delete horizon that it keeps, and whether it has removed a
        # tombstone or marker. It serves the whole pass, so both are reset for this group.
        batch_filter.next_horizon_ms, batch_filter.has_erased = LONG_MAX, False
        with self._parts.scratch() as file:
            aborted = [entry for of_stretch in transactions for entry in of_stretch.aborted]
            output = await self._write(group, aborted, file, batch_filter.filter)
            rewrite = replace(
                group[0].rewrite,
                merges=max(stretch.rewrite.merges for stretch in group),
                compacted_below=min(batch_filter.end_offset, group[-1].stop),
                next_horizon_ms=(
                    _NO_DELETE_HORIZON
                    if batch_filter.next_horizon_ms == LONG_MAX
                    else batch_filter.next_horizon_ms
                ),
                erased_after=self._generation if batch_filter.has_erased else 0,
            )
            if output.is_changed or len(group) > 1 or rewrite != group[0].rewrite:
                await self._replace(output, rewrite, ActionKind.COMPACTED)

    async def _write(
        self,
        group: Sequence[Stretch],
        aborted: Sequence[AbortedTransaction],
        file: IO[bytes],
        rule: BatchRule | None,
    ) -> Output:
        """Assembles the output segment in `file` from the group's batches, from the kept start on.

        `rule` may rewrite or drop each batch. `aborted` has the entries for the transaction index.
        """
        kept_aborts = (entry for entry in aborted if entry.last_offset >= self._kept_start)
        output = Output(group, kept_aborts, file, self._limits.config.index_interval_bytes)
        async with closing(self._inputs.batches(group, self._kept_start)) as stream:
            async for batches in stream:
                await asyncio.to_thread(output.add, batches, rule)
        return output

    async def _replace(self, output: Output, rewrite: SegmentRewrite, kind: ActionKind) -> None:
        """Uploads an assembled output, commits it in place of its inputs, and records the action.

        Raises:
            NotLeaderError: The partition has no leader that is registered with this manager.
        """
        parts, group = self._parts, output.inputs
        await self._inputs.pace(output.size_bytes)
        data = output.data(
            producer_snapshot=await self._inputs.at_end(group[-1], IndexType.PRODUCER_SNAPSHOT),
            leader_epochs=await self._inputs.at_end(group[-1], IndexType.LEADER_EPOCH) or b"",
        )
        # The inputs are below the released offset, so their records are the same under every
        # leader, and a long compaction may continue under a new leader.
        if (leader := parts.registry.leader(self._tip)) is None:
            raise NotLeaderError(
                f"the leader of {self._tip} is no longer registered with this manager"
            )
        # `erased_after` records the last compaction that removed a tombstone or marker. If this
        # rewrite has removed none, the output inherits the value from its inputs.
        erased_after = rewrite.erased_after or await self._inputs.erased_after(group)
        rewrite = replace(rewrite, deleted_below=self._kept_start, erased_after=erased_after)
        replacement = Replacement(
            output=output.metadata(rewrite, leader.broker_id, parts.clock.now_ms()),
            input_ids=[segment.segment_id.id for stretch in group for segment in stretch.segments],
            leader_epoch=leader.leader_epoch,
            compacts=kind is ActionKind.COMPACTED,
        )
        committed = await parts.replacer.replace(
            replacement, data, keep_inputs_ms=self._limits.grace_ms
        )
        parts.telemetry.count("rewrite.bytes", output.size_bytes, self._tip.topic)
        self.actions.append(TaskAction(segment=committed, action=kind, reason="REPLACED_INPUTS"))

    def _span(self, name: str, stretches: Sequence[Stretch]) -> AbstractContextManager[None]:
        attributes = {
            "start_offset": stretches[0].start,
            "end_offset": stretches[-1].stop - 1,
            "bytes": size_of(stretches),
        }
        return self._parts.telemetry.span(name, self._tip, attributes)


def first_dirty_offset(stretches: Sequence[Stretch]) -> int:
    """Returns the offset at which the last compaction ended."""
    dirty = (
        max(stretch.start, stretch.rewrite.compacted_below)
        for stretch in stretches
        if stretch.is_dirty
    )
    return next(dirty, stretches[-1].stop)


def _aborted_later(open_at_end: OpenAtEnd | None) -> Sequence[AbortedTransaction]:
    return () if open_at_end is None else open_at_end.aborted


def _decided_until(stretches: Sequence[Stretch], transactions: Sequence[Transactions]) -> int:
    """Returns the offset below which the outcome of every transaction is known.

    A transaction's marker is out of reach if it lies after the last stretch, or in a gap between
    stretches. The producer snapshot of the stretch before that point may still record the outcome.
    The result is the first offset of any transaction for which it does not. If that stretch has no
    snapshot, the whole stretch counts as undecided.
    """
    bounds = [stretches[-1].stop]
    for stretch, following, of_stretch in zip(
        stretches, [*stretches[1:], None], transactions, strict=True
    ):
        is_last_or_before_gap = following is None or following.start > stretch.stop
        if is_last_or_before_gap:
            if of_stretch.open_at_end is None:
                bounds.append(stretch.start)
            else:
                bounds += (
                    transaction.first_offset for transaction in of_stretch.open_at_end.undecided
                )
    return min(bounds)


def _check_outcomes(
    group: Sequence[Stretch],
    aborted: Sequence[AbortedTransaction],
    open_at_ends: Sequence[OpenAtEnd | None],
) -> None:
    """Raises `PreconditionError` if merging the group would forget that a transaction aborted.

    A merge keeps the entries of the transaction indexes (`aborted`), but only the last stretch's
    producer snapshot. Every abort that an earlier snapshot records must therefore also be in an
    index or in the last snapshot. `open_at_ends` has the open transactions of each snapshot.
    """
    kept_aborts = [*aborted, *_aborted_later(open_at_ends[-1])]
    kept_ids = {(abort.producer_id, abort.first_offset) for abort in kept_aborts}
    for entry in (
        entry for of_stretch in open_at_ends[:-1] for entry in _aborted_later(of_stretch)
    ):
        if (entry.producer_id, entry.first_offset) not in kept_ids:
            raise PreconditionError(
                f"offsets {group[0].start}-{group[-1].stop - 1} are not merged, because the marker of the transaction"
                f" at offset {entry.first_offset} is lost and its aborted records would become visible",
                reason=ErrorReason.OFFSET_CONSTRAINT,
            )
