"""Carries out the merges and the compaction that a backlog names."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from typing import IO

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
        self._generation = max(
            (segment.generation for stretch in backlog.stretches for segment in stretch.segments),
            default=0,
        )

    async def merge(self, group: Sequence[Stretch]) -> None:
        """Joins adjacent stretches. Every batch that reaches the kept start keeps its bytes."""
        with self._span("merge segments", group), self._parts.scratch() as file:
            aborted = [entry for stretch in group for entry in await self._inputs.aborted(stretch)]
            output = await self._write(group, aborted, file, None)
            if len(group) > 1 and await self._may_have_open_transactions(output):
                open_at_ends = [await self._inputs.open_at_end(stretch) for stretch in group]
                _check_outcomes(group, aborted, open_at_ends)
            merges = max(stretch.rewrite.merges for stretch in group) + (len(group) > 1)
            rewrite = group[0].rewrite if len(group) == 1 else SegmentRewrite()
            await self._replace(output, replace(rewrite, merges=merges), ActionKind.MERGED)

    async def compact(self, stretches: Sequence[Stretch]) -> None:
        """Makes one compaction pass, oldest first, so that a value is gone before its tombstone,
        and data before its marker.
        """
        with self._span("compact", stretches):
            transactions = [await self._inputs.transactions(stretch) for stretch in stretches]
            batches = await self._index(stretches, transactions)
            stretches = [stretch for stretch in stretches if stretch.start < batches.end_offset]
            at = 0
            while at < len(stretches):
                group = self._limits.fitting(stretches, at, self._limits.compaction_span_ms)
                await self._compact_group(group, transactions[at : at + len(group)], batches)
                at += len(group)

    async def _may_have_open_transactions(self, output: Output) -> bool:
        """Whether a transaction may be open at the end of an input.

        If none is after the first, only a later batch can open one.
        """
        first = output.inputs[0]
        if output.has_transactions or self._kept_start > first.stop:
            return True
        return await self._inputs.open_at_end(first) != OpenAtEnd()

    async def _index(
        self, stretches: Sequence[Stretch], transactions: Sequence[Transactions]
    ) -> BatchFilter:
        """Builds a filter that knows the latest offset of each key that is new since the last compaction."""
        start, end = first_dirty_offset(stretches), _decided_until(stretches, transactions)
        if end <= start < stretches[-1].stop:
            raise PreconditionError(
                f"{self._tip} cannot be compacted from offset {end} on, because no segment "
                "records the outcome of a transaction there; this ends when a later segment is "
                "tiered, unless records are missing after it",
                reason=ErrorReason.OFFSET_CONSTRAINT,
            )
        snapshot = await self._inputs.at_end(stretches[-1], IndexType.PRODUCER_SNAPSHOT)
        producers = ProducerState.from_snapshot(end, snapshot).summaries() if snapshot else ()
        clock = self._parts.clock
        now_ms = expiry_time_ms(clock)
        batches = BatchFilter(
            end_offset=end,
            aborted=(
                entry
                for known in transactions
                for entry in (*known.aborted, *_aborted_later(known.open_at_end))
            ),
            producers={
                producer.producer_id: (producer.producer_epoch, producer.last_offset)
                for producer in producers
            },
            now_ms=now_ms,
            # A new delete horizon is a timestamp, so it counts from the later of two differing clocks.
            delete_retention_ms=self._limits.config.delete_retention_ms
            + max(0, clock.now_ms() - now_ms),
        )
        await asyncio.to_thread(batches.index, (), start, self._parts.buffer_bytes)
        dirty = [stretch for stretch in stretches if stretch.stop > start]
        async with closing(self._inputs.batches(dirty, max(start, self._kept_start))) as read:
            async for some in read:
                await asyncio.to_thread(batches.index_more, some, start)
                if batches.end_offset < end:
                    break
        clean = [stretch for stretch in stretches if stretch.start < start]
        await self._note_last_records(clean, start, batches)
        return batches

    async def _note_last_records(
        self, clean: Sequence[Stretch], end_offset: int, batches: BatchFilter
    ) -> None:
        """Shows the filter the last records below `end_offset`, unless it has seen later ones."""

        def note(some: Sequence[RecordBatch]) -> None:
            for batch in some:
                if batch.base_offset < end_offset:
                    batches.note_records(batch)

        for stretch in reversed(clean):
            if batches.last_batch_offset >= 0:
                return
            async with closing(self._inputs.batches([stretch], self._kept_start)) as read:
                async for some in read:
                    await asyncio.to_thread(note, some)

    async def _compact_group(
        self, group: Sequence[Stretch], transactions: Sequence[Transactions], batches: BatchFilter
    ) -> None:
        batches.next_horizon_ms, batches.has_erased = LONG_MAX, False
        with self._parts.scratch() as file:
            aborted = [entry for known in transactions for entry in known.aborted]
            output = await self._write(group, aborted, file, batches.filter)
            rewrite = replace(
                group[0].rewrite,
                merges=max(stretch.rewrite.merges for stretch in group),
                compacted_below=min(batches.end_offset, group[-1].stop),
                next_horizon_ms=-1
                if batches.next_horizon_ms == LONG_MAX
                else batches.next_horizon_ms,
                erased_after=self._generation if batches.has_erased else 0,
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
        kept = (entry for entry in aborted if entry.last_offset >= self._kept_start)
        output = Output(group, kept, file, self._limits.config.index_interval_bytes)
        async with closing(self._inputs.batches(group, self._kept_start)) as read:
            async for some in read:
                await asyncio.to_thread(output.add, some, rule)
        return output

    async def _replace(self, output: Output, rewrite: SegmentRewrite, kind: ActionKind) -> None:
        parts, group = self._parts, output.inputs
        await self._inputs.pace(output.size_bytes)
        data = output.data(
            producer_snapshot=await self._inputs.at_end(group[-1], IndexType.PRODUCER_SNAPSHOT),
            leader_epochs=await self._inputs.at_end(group[-1], IndexType.LEADER_EPOCH) or b"",
        )
        # Released records are the same under every leader, so a long compaction may continue under a new one.
        if (leader := parts.registry.leader(self._tip)) is None:
            raise NotLeaderError(
                f"the leader of {self._tip} is no longer registered with this manager"
            )
        erased_after = rewrite.erased_after or await self._inputs.erased_after(group)
        rewrite = replace(rewrite, deleted_below=self._kept_start, erased_after=erased_after)
        replacement = Replacement(
            output=output.metadata(rewrite, leader.broker_id, parts.clock.now_ms()),
            input_ids=[segment.segment_id.id for stretch in group for segment in stretch.segments],
            leader_epoch=leader.leader_epoch,
            compacts=kind is ActionKind.COMPACTED,
        )
        done = await parts.replacer.replace(replacement, data, keep_inputs_ms=self._limits.grace_ms)
        parts.telemetry.count("rewrite.bytes", output.size_bytes, self._tip.topic)
        self.actions.append(TaskAction(segment=done, action=kind, reason="REPLACED_INPUTS"))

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
    """The first offset of a transaction whose marker is beyond these stretches or in a gap, and
    whose outcome no snapshot has.
    """
    bounds = [stretches[-1].stop]
    for stretch, following, known in zip(
        stretches, [*stretches[1:], None], transactions, strict=True
    ):
        if following is None or following.start > stretch.stop:
            if known.open_at_end is None:
                bounds.append(stretch.start)
            else:
                bounds += (transaction.first_offset for transaction in known.open_at_end.undecided)
    return min(bounds)


def _check_outcomes(
    group: Sequence[Stretch],
    aborted: Sequence[AbortedTransaction],
    open_at_ends: Sequence[OpenAtEnd | None],
) -> None:
    """Refuses a merge that would lose an abort.

    A merge keeps only the last snapshot, so no abort may be known from an earlier one alone.
    """
    kept = [*aborted, *_aborted_later(open_at_ends[-1])]
    known = {(abort.producer_id, abort.first_offset) for abort in kept}
    for entry in (
        entry for of_stretch in open_at_ends[:-1] for entry in _aborted_later(of_stretch)
    ):
        if (entry.producer_id, entry.first_offset) not in known:
            raise PreconditionError(
                f"offsets {group[0].start}-{group[-1].stop - 1} are not merged, because the marker of the transaction"
                f" at offset {entry.first_offset} is lost and its aborted records would become visible",
                reason=ErrorReason.OFFSET_CONSTRAINT,
            )
