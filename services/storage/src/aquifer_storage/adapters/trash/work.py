"""The steps of the two kinds of trash request: a restore and an erasure.

A restore gives the deleted records of a *source* topic to a new *target* topic. `pb.KeptRecords`
has a source partition's two *starts*, its kept start and its log start. The records between them
are deleted but can be restored. A deletion is *final* once its grace period has ended, and no
restore may return such records.
"""

from collections import defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable, Container, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from typing import Final

from aquifer.common.v1 import segment_pb2
from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as log_pb
from aquifer.metadata.v1 import trash_service_pb2 as pb
from aquifer_client.rebuild.plan import FINISHED, STARTED, Action, PlannedSegment, plan_partition
from aquifer_core.cluster_metadata.gaps import merged, without
from aquifer_core.cluster_metadata.trash import TrashReason
from aquifer_core.errors import InvalidRequestError, PreconditionError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.remote_log.replacement import REPLACED_BROKER_ID
from aquifer_core.runtime.patience import while_it_changes
from aquifer_core.segment import StoredSegment
from aquifer_rpc import convert

from aquifer_storage.adapters.trash.requests import Attempt, is_erased, open_requests
from aquifer_storage.domain.remote_storage import RemoteStorage
from aquifer_storage.domain.trash.entries import TrashEntries, TrashEntry
from aquifer_storage.domain.trash.parts import Part, copy_parts, find_outcomes
from aquifer_storage.domain.trash.purge import TrashPurge
from aquifer_storage.domain.trash.restore import Restoration, TrashRestore, failure
from aquifer_storage.domain.trash.spare_batches import find_spare_batches, overlaps_among

_COPY_ROUNDS: Final = 3
_SEGMENTS_PER_REQUEST: Final = 200
_LISTING_S: Final = 600.0
_GONE: Final = "they are in no segment, and not in the trash"
_UNTIERED: Final = (
    "an open transaction, an outage or remote.log.copy.disable keeps them from being tiered;"
    " see `aquifer status`, and restore what `aquifer trash list` still shows under another name"
)
_UNDECIDED: Final = "only read_uncommitted consumers get them, because no segment has the outcome of their transaction"


@dataclass(frozen=True, slots=True)
class TrashWork:
    """Carries out trash requests.

    Attributes:
        save_kept_starts: Returns once the bucket has the kept starts, so that no rebuild undoes a
            request.
    """

    storage: RemoteStorage
    entries: TrashEntries
    purge: TrashPurge
    restore: TrashRestore
    save_kept_starts: Callable[[], Awaitable[object]]

    async def carry_out(self, attempt: Attempt) -> None:
        """Carries out a restore or an erasure, or continues one that an earlier attempt began.

        Both kinds raise kept starts and save them in the bucket. A restore does that after it has
        restored the records. An erasure does that before it erases the segments.
        """
        await self.storage.require_identity()
        # If the target is already served, an earlier attempt has restored its records.
        if attempt.request.HasField("restore") and not attempt.request.restore.is_served:
            await _Restoring(self, attempt).run()
        await attempt.raise_kept_starts()
        await self.save_kept_starts()
        if attempt.request.HasField("erasure"):
            await self._erase(attempt)

    async def _erase(self, attempt: Attempt) -> None:
        """Erases the trash entries that the request covers, and adds the totals to the request."""
        request = attempt.request
        # A deletion that began before the kept start rose may still put its segment in the trash.
        failures = await attempt.await_arrivals()
        attempt.begin("erasing segments")
        listed = self.entries.of_topic(request.topic, KafkaUuid.parse(request.topic_id))
        is_covered = is_erased(request, await attempt.starts(), self.entries)
        segments, size_bytes = await self.purge.erase(e async for e in listed if is_covered(e))
        request.erasure.segments += segments
        request.erasure.stored_bytes += size_bytes
        request.failures.extend(failures)


class _Restoring:
    """One attempt at a restore.

    It gives the target the records between the source's kept start and log start, and the source's
    other segments in the trash.
    """

    def __init__(self, work: TrashWork, attempt: Attempt) -> None:
        self._work = work
        self._attempt = attempt
        self._metadata = attempt.metadata
        self._restore = attempt.request.restore
        # By partition, the source's starts when the request was submitted.
        self._starts = {each.partition.partition: each for each in self._restore.starts}
        # The fields to merge into the request at the end.
        self._result = pb.TrashRequest()
        self._failures: list[str] = []
        # The ids of the target's segments that this attempt has replaced with corrected copies.
        self._replaced: set[KafkaUuid] = set()

    async def run(self) -> None:
        """Gives the target its segments, records them in metadata, and saves the result.

        The deleted records are in two places. Some are below the log start in segments that the
        source still has, and these are copied. The others are in segments in the trash, for which
        the target gets manifests.
        """
        attempt, restore = self._attempt, self._restore
        stalled_deletions = await attempt.await_arrivals()
        restoration = await self._restoration()
        # `reasons` limits the restore to records deleted for those reasons. Empty means all.
        wants_records_below_log_start = (
            not restore.reasons or TrashReason.BELOW_LOG_START in restore.reasons
        )
        if wants_records_below_log_start:
            attempt.begin("tiering deleted records")
            # Only tiered records can be copied, so wait while their tiering makes progress. There
            # is no wait for a source in Apache Kafka, which is what `kafka_cluster_id` indicates.
            if not restore.target.kafka_cluster_id:
                await while_it_changes(self._untiered)
            # Copy before the trash is listed, so that a segment that moves there meanwhile is not
            # missed.
            attempt.begin("copying deleted records")
            for start in restore.starts:
                await self._copy_in_place(restoration, start)
        attempt.begin("writing manifests")
        restored = await self._collect(self._work.restore.restore(restoration))
        attempt.begin("recording segments")
        restored_offsets = {}
        for partition, segments in sorted(restored.items()):
            target = restoration.partition(partition)
            corrected = await self._corrected(restoration, partition, segments)
            restored_offsets[partition] = await self._describe(
                target, await self._record(target, corrected)
            )
        await self._erase_replaced(restoration)
        # A partial restore leaves other deleted records behind on purpose. So only a full restore
        # raises the source's kept starts and looks for missing offsets.
        if not restore.is_partial:
            untiered, missing = await self._untiered(), []
            for partition in sorted(restored_offsets.keys() | self._starts.keys()):
                missing += self._settle_partition(
                    partition, restored_offsets.get(partition, []), untiered.get(partition, ())
                )
            # Missing offsets are reported only if nothing else has failed.
            self._failures = self._failures or missing
        self._result.failures.extend(self._failures + stalled_deletions)
        await attempt.save(self._result)

    async def _restoration(self) -> Restoration:
        """Returns the description of which trash entries go to which target.

        An entry is spared, which means left in the trash, if an open erasure covers it. It is also
        spared if it lies below the kept start and had expired when the restore was requested.
        """
        request, target = self._attempt.request, self._restore.target
        erasures = [
            is_erased(other, self._starts, self._work.entries)
            for other in await open_requests(self._metadata.channel, request.topic)
            if other.topic_id == request.topic_id and other.HasField("erasure")
        ]

        def is_expired(entry: TrashEntry) -> bool:
            partition = self._work.entries.partition_of(entry).partition
            # The first of the final ranges is always the one below the kept start.
            is_below_kept_start = entry.end_offset in _final_offsets(self._starts.get(partition))[0]
            return is_below_kept_start and entry.kept_until_ms <= request.requested_ms

        return Restoration(
            topic=request.topic,
            topic_id=KafkaUuid.parse(request.topic_id),
            reasons=frozenset(self._restore.reasons),
            target_topic=self._restore.name,
            target_topic_id=KafkaUuid.parse(target.topic_id),
            cluster_id=self._restore.cluster_id,
            external=bool(target.kafka_cluster_id),
            kafka_cluster_id=target.kafka_cluster_id,
            is_spared=lambda entry: any(
                applies_to(entry) for applies_to in (is_expired, *erasures)
            ),
        )

    async def _untiered(self) -> dict[int, range]:
        """Returns, by source partition, the deleted offsets that are not tiered yet.

        Those records are only on the leaders. While the request is open, managers tier them.
        """
        current_starts = await self._attempt.starts()
        # A range begins where tiering stands at present, but not below the kept start.
        firsts = {
            partition: max(each.tiered_offset, each.kept_start_offset)
            for partition, each in current_starts.items()
        }
        # A range ends at the log start of the time when the restore was requested.
        ends = {
            partition: each.log_start_offset
            for partition, each in self._starts.items()
            if partition in current_starts
        }
        return {
            partition: range(firsts[partition], end)
            for partition, end in ends.items()
            if firsts[partition] < end
        }

    async def _copy_in_place(self, wanted: Restoration, start: pb.KeptRecords) -> None:
        """Copies deleted records to the target from the segments that a source partition still has.

        These records lie between the kept start and the log start, in segments that have not moved
        to the trash. A merge may replace such segments during the copy. So the segments are listed
        up to `_COPY_ROUNDS` times, and each pass copies from those that were not tried before.
        """
        tried: set[str] = set()
        deleted = range(start.kept_start_offset, start.log_start_offset)
        for _ in range(_COPY_ROUNDS if deleted else 0):
            # Start with the newest segment. Expiration meanwhile moves the oldest ones to the
            # trash, from where they are restored without a copy.
            segments = [
                each
                for each in reversed(await self._segments(convert.tip_from_pb(start.partition)))
                if each.state != STARTED  # Its upload has finished.
                and each.broker_id != REPLACED_BROKER_ID  # No rewrite has replaced it.
                and each.start_offset < deleted.stop  # It overlaps the deleted offsets.
                and each.end_offset >= deleted.start
                and each.segment_id.id not in tried
            ]
            if not segments:
                return
            tried.update(each.segment_id.id for each in segments)
            sources = map(convert.segment_metadata_from_pb, segments)
            # Copy each segment up to the last deleted offset, without the offsets that are final.
            parts = [
                Part(e, min(e.end_offset, deleted[-1]), _final_offsets(start)) for e in sources
            ]
            await self._collect(copy_parts(self._work.storage, wanted, parts))

    def _is_partly_final(self, partition: int, first: int, last: int) -> bool:
        """Returns whether some, but not all, offsets from `first` to `last` have a final deletion.

        It returns False if all of them have. Such a segment is in the trash on other terms.
        """
        whole = [range(first, last + 1)]
        return without(whole, _final_offsets(self._starts.get(partition))) not in ([], whole)

    async def _corrected(
        self, wanted: Restoration, number: int, stored: Sequence[segment_pb2.StoredSegment]
    ) -> list[segment_pb2.StoredSegment]:
        """Returns target partition `number`'s segments, some replaced with corrected copies.

        A segment is replaced with a copy, and then deleted, in any of these cases:

        - The segment has records whose deletion is final. The copy leaves them out.
        - The segment ends the restored log, and has open transactions whose outcomes are in later
          segments of the source. The copy adds those outcomes.
        - An overlapping segment has *spare* batches, for which this segment has only fillers. The
          copy has those batches in place of the fillers.
        """
        storage, result, replaced = self._work.storage, [], []
        source = TopicIdPartition(wanted.topic_id, wanted.topic, number)
        segments = [convert.segment_metadata_from_pb(item.metadata) for item in stored]
        end_offset, overlaps = max(item.end_offset for item in segments), overlaps_among(segments)
        for item, segment in zip(stored, segments, strict=True):
            # By a transaction's first offset, whether it commits; None if that is unknown.
            outcomes = {}
            if segment.end_offset == end_offset:  # This segment ends the restored log.
                listed = await self._segments(source)
                later = (convert.segment_metadata_from_pb(e) for e in listed if e.state == FINISHED)
                outcomes = await find_outcomes(storage, segment, later)
            if undecided := [first for first, commits in outcomes.items() if commits is None]:
                self._fail(number, range(min(undecided), end_offset + 1), _UNDECIDED)
            is_partly_final = self._is_partly_final(
                number, segment.start_offset, segment.end_offset
            )
            spares = await find_spare_batches(
                storage, segment, overlaps.get(segment.segment_id, ())
            )
            # A copy adds something if there are spare batches, or if any outcome is known.
            copies, copy_adds_something = [], bool(spares) or len(undecided) < len(outcomes)
            # Final records need removing only from a *linked* segment, which still uses the data of
            # a segment in the trash. Any other segment is a copy that has left them out already.
            if copy_adds_something or (
                is_partly_final and await self._work.restore.is_linked(segment)
            ):
                final = _final_offsets(self._starts.get(number)) if is_partly_final else ()
                part = Part(segment, segment.end_offset, final, outcomes, spares)
                copies = (await self._collect(copy_parts(storage, wanted, [part])))[number]
            if copies:
                replaced.append(segment)
            result += copies or [item]
        for segment in replaced:
            await storage.delete_segment(segment)
            self._replaced.add(segment.segment_id.id)
        return result

    async def _erase_replaced(self, restoration: Restoration) -> None:
        """Erases from the trash the target's segments that were replaced with corrected copies.

        `_replaced` has only the segments that this attempt replaced. A segment that an earlier
        attempt replaced is recognised only by its offsets: part of them have a final deletion.
        """
        entries = self._work.entries

        def is_replaced(entry: TrashEntry) -> bool:
            partition_and_offsets = (
                entries.partition_of(entry).partition,
                entry.start_offset,
                entry.end_offset,
            )
            return entries.id_of(entry) in self._replaced or self._is_partly_final(
                *partition_and_offsets
            )

        listing = partial(entries.of_topic, restoration.target_topic, restoration.target_topic_id)
        if [entry async for entry in listing() if is_replaced(entry)]:
            await self._work.purge.erase(entry async for entry in listing() if is_replaced(entry))

    async def _collect(
        self, pages: AsyncGenerator[list[StoredSegment | str]]
    ) -> dict[int, list[segment_pb2.StoredSegment]]:
        """Returns the segments in `pages`, grouped by partition, and counts them as progress.

        A string in a page is a failure message, and is added to the restore's failures.
        """
        found = defaultdict(list)
        async with aclosing(pages):
            async for page in pages:
                self._attempt.request.done += len(page)
                for each in page:
                    if isinstance(each, str):
                        self._failures.append(each)
                    else:
                        partition = each.metadata.topic_id_partition.partition
                        found[partition].append(convert.stored_segment_to_pb(each))
        return found

    async def _segments(
        self, where: TopicIdPartition
    ) -> list[segment_pb2.RemoteLogSegmentMetadata]:
        asked = log_pb.ListRemoteLogSegmentsRequest(topic_id_partition=convert.tip_to_pb(where))
        pages = self._metadata.list_remote_log_segments.within(_LISTING_S).send(asked)
        return [segment async for page in pages for segment in page.segments]

    async def _record(
        self, where: TopicIdPartition, stored: Sequence[segment_pb2.StoredSegment]
    ) -> list[range]:
        """Records in metadata the stored segments that form a target partition's log.

        It then deletes the stored segments that the log does not use, unless metadata has a row for
        them. Those are the unusable segments (`HOLD`), and the redundant ones, whose offsets other
        segments cover. The redundant segments stay if metadata refused to record any segment.

        Returns the offsets of each segment of the log.
        """
        # `offline` says that no broker works on the target. So a segment that metadata has as
        # started is from an earlier attempt, and the plan may finish it.
        plans = plan_partition(stored, await self._segments(where), 0, offline=True)
        new = [plan for plan in plans if plan.action in (Action.ADD, Action.FINISH)]
        refused = []
        for first in range(0, len(new), _SEGMENTS_PER_REQUEST):
            page = new[first : first + _SEGMENTS_PER_REQUEST]
            response = await self._metadata.record_restored_segments(
                segments=[plan.finished() for plan in page]
            )
            # Metadata declines a whole page, for example if its segments overlap. They are then
            # recorded one by one.
            if not response.is_recorded:
                refused += [plan for plan in page if not await self._add(where.partition, plan)]
            self._attempt.request.done += len(page)
        for plan in plans:
            if plan.action is Action.HOLD:
                self._fail(where.partition, plan.offsets, "they could return an erased key")
            is_redundant = plan.action in (Action.SUPERSEDED, Action.RETIRE) and not refused
            if (is_redundant or plan.action is Action.HOLD) and not plan.has_row:
                unused = convert.segment_metadata_from_pb(plan.metadata)
                await self._work.storage.delete_segment(unused)
        return [plan.offsets for plan in plans if plan.is_readable and plan not in refused]

    async def _add(self, number: int, plan: PlannedSegment) -> bool:
        """Records one segment of partition `number`, and returns whether metadata accepted it.

        The segment may overlap others. A refusal is added to the restore's failures.
        """
        try:
            if not plan.is_known:
                await self._metadata.add_remote_log_segment_metadata(metadata=plan.started())
            update = plan.update(FINISHED, "restored from the trash")
            await self._metadata.update_remote_log_segment_metadata(update=update)
        except (PreconditionError, InvalidRequestError) as error:
            self._fail(number, plan.offsets, error.message)
            return False
        return True

    async def _describe(self, where: TopicIdPartition, segments: Sequence[range]) -> list[range]:
        """Adds a target partition's offsets and gaps to the result, and returns the offset ranges.

        `segments` has the offsets of each recorded segment. If the source's kept start falls inside
        the first segment, the target's log is made to start there.
        """
        partition, restored = where.partition, merged(segments)
        if not restored:
            return []
        kept_start = self._starts.get(partition, pb.KeptRecords()).kept_start_offset
        if restored[0].start < kept_start < min(each.stop for each in segments):
            # The first segment has records below the kept start, which no restore may return.
            restored, tip = without(restored, [range(kept_start)]), convert.tip_to_pb(where)
            await self._metadata.update_earliest_log_offset(
                topic_id_partition=tip, offset=kept_start
            )
            self._result.kept_starts.add(partition=tip, offset=kept_start)
        whole, result = range(restored[0].start, restored[-1].stop), self._result.restore
        result.partitions.add(
            partition=partition,
            segments=len(segments),
            start_offset=whole.start,
            end_offset=whole[-1],
        )
        for gap in without([whole], restored):
            result.gaps.add(partition=partition, start_offset=gap.start, end_offset=gap.stop)
        return restored

    def _settle_partition(
        self, partition: int, restored: Sequence[range], untiered: Container[int]
    ) -> list[str]:
        """Raises a source partition's kept start in the result, and reports what is still missing.

        The source need not keep records that the target has got. So the kept start moves to the end
        of the first restored range, which ends the grace period of those records.

        The trash *owes* the offsets that a restore should return. Returns a failure message for
        each range that is owed but was not restored, unless its deletion is final or an operator
        has accepted its loss.

        Args:
            restored: The offsets that the target partition has got, in ascending order.
            untiered: The deleted offsets that are not tiered yet.
        """
        # Every offset between the first and the last restored one is owed.
        owed = [range(restored[0].start, restored[-1].stop)] if restored else []
        final = _final_offsets(start := self._starts.get(partition))
        if start:
            first_stored = (
                start.stored_offset if start.HasField("stored_offset") else start.tiered_offset
            )
            # The first restorable offset that the source still has, in a segment or on a leader.
            first_outside_trash = max(
                start.kept_start_offset, min(first_stored, start.tiered_offset)
            )
            # Raising the kept start must not erase deleted records that the source still has and
            # the target lacks. Either the restored range begins no later than those records, or
            # there are no such records.
            if restored and (
                restored[0].start <= first_outside_trash
                or first_outside_trash >= start.log_start_offset
            ):
                # The first restored range, joined with the adjacent offsets that are final.
                settled = next(
                    each for each in merged([*restored, *final]) if restored[0].start in each
                )
                self._result.kept_starts.add(partition=start.partition, offset=settled.stop)
            # The deleted offsets up to the log start are owed too, unless the topic has no trash or
            # the partition is deleted. `kept_until_ms` is 0 in those two cases.
            if start.kept_until_ms:
                first_owed = (
                    start.owed_offset if start.HasField("owed_offset") else first_outside_trash
                )
                first_owed = min(first_owed, first_outside_trash, *(each.start for each in owed))
                owed.append(range(first_owed, start.log_start_offset))
        gaps = (each for each in self._restore.accepted if each.partition == partition)
        accepted = [range(each.start_offset, each.end_offset) for each in gaps]
        missing = merged(without(owed, [*restored, *accepted, *final]))
        # The message blames tiering only if the restore waited for it, as it does not for Kafka.
        awaited = () if self._restore.target.kafka_cluster_id else untiered
        return [failure(partition, e, _UNTIERED if e[-1] in awaited else _GONE) for e in missing]

    def _fail(self, number: int, offsets: range, cause: str) -> None:
        self._failures.append(failure(number, offsets, cause))


def _final_offsets(start: pb.KeptRecords | None) -> list[range]:
    """Returns the ranges of offsets that no restore may return, because their deletion is final.

    The first range is always the one below the kept start.
    """
    later = (range(each.start_offset, each.end_offset) for each in start.final) if start else ()
    return [range(start.kept_start_offset if start else 0), *later]
