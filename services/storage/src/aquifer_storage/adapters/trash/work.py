"""The steps of a restore and of an erasure."""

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
    """Carries out requests. `save_kept_starts` returns once the bucket has the kept starts, so that
    no rebuild undoes a request.
    """

    storage: RemoteStorage
    entries: TrashEntries
    purge: TrashPurge
    restore: TrashRestore
    save_kept_starts: Callable[[], Awaitable[object]]

    async def carry_out(self, attempt: Attempt) -> None:
        """Does what is left of a request."""
        await self.storage.require_identity()
        if attempt.request.HasField("restore") and not attempt.request.restore.is_served:
            await _Restoring(self, attempt).run()
        await attempt.raise_kept_starts()
        await self.save_kept_starts()
        if attempt.request.HasField("erasure"):
            await self._erase(attempt)

    async def _erase(self, attempt: Attempt) -> None:
        request = attempt.request
        # A deletion that began before the kept start rose may still put its segment in the trash.
        failures = await attempt.await_arrivals()
        attempt.begin("erasing segments")
        listed = self.entries.of_topic(request.topic, KafkaUuid.parse(request.topic_id))
        is_chosen = is_erased(request, await attempt.starts(), self.entries)
        segments, size_bytes = await self.purge.erase(e async for e in listed if is_chosen(e))
        request.erasure.segments += segments
        request.erasure.stored_bytes += size_bytes
        request.failures.extend(failures)


class _Restoring:
    """Gives a new topic the records between the source's two starts, and its other segments in the trash."""

    def __init__(self, work: TrashWork, attempt: Attempt) -> None:
        self._work = work
        self._attempt = attempt
        self._metadata = attempt.metadata
        self._restore = attempt.request.restore
        self._starts = {each.partition.partition: each for each in self._restore.starts}
        self._result = pb.TrashRequest()
        self._failures: list[str] = []
        self._replaced: set[KafkaUuid] = set()

    async def run(self) -> None:
        attempt, restore = self._attempt, self._restore
        late = await attempt.await_arrivals()
        wanted = await self._restoration()
        if not restore.reasons or TrashReason.BELOW_LOG_START in restore.reasons:
            attempt.begin("tiering deleted records")
            if not restore.target.kafka_cluster_id:
                await while_it_changes(self._untiered)
            # Before the trash is listed, so that a segment that moves there meanwhile is not missed.
            attempt.begin("copying deleted records")
            for start in restore.starts:
                await self._copy_in_place(wanted, start)
        attempt.begin("writing manifests")
        stored = await self._collect(self._work.restore.restore(wanted))
        attempt.begin("recording segments")
        held = {}
        for number, segments in sorted(stored.items()):
            where = wanted.partition(number)
            corrected = await self._corrected(wanted, number, segments)
            held[number] = await self._describe(where, await self._record(where, corrected))
        await self._erase_replaced(wanted)
        if not restore.is_partial:
            untiered, missing = await self._untiered(), []
            for number in sorted(held.keys() | self._starts.keys()):
                missing += self._hand_over(number, held.get(number, []), untiered.get(number, ()))
            self._failures = self._failures or missing
        self._result.failures.extend(self._failures + late)
        await attempt.save(self._result)

    async def _restoration(self) -> Restoration:
        request, target = self._attempt.request, self._restore.target
        erasures = [
            is_erased(other, self._starts, self._work.entries)
            for other in await open_requests(self._metadata.channel, request.topic)
            if other.topic_id == request.topic_id and other.HasField("erasure")
        ]

        def is_due(entry: TrashEntry) -> bool:
            number = self._work.entries.partition_of(entry).partition
            is_passed = entry.end_offset in _final(self._starts.get(number))[0]
            return is_passed and entry.kept_until_ms <= request.requested_ms

        return Restoration(
            topic=request.topic,
            topic_id=KafkaUuid.parse(request.topic_id),
            reasons=frozenset(self._restore.reasons),
            target_topic=self._restore.name,
            target_topic_id=KafkaUuid.parse(target.topic_id),
            cluster_id=self._restore.cluster_id,
            external=bool(target.kafka_cluster_id),
            kafka_cluster_id=target.kafka_cluster_id,
            is_spared=lambda entry: any(is_taken(entry) for is_taken in (is_due, *erasures)),
        )

    async def _untiered(self) -> dict[int, range]:
        """Returns the deleted offsets that leaders still hold. Managers have them tiered while the request is open."""
        now = await self._attempt.starts()
        firsts = {key: max(each.tiered_offset, each.kept_start_offset) for key, each in now.items()}
        ends = {key: each.log_start_offset for key, each in self._starts.items() if key in now}
        return {key: range(firsts[key], end) for key, end in ends.items() if firsts[key] < end}

    async def _copy_in_place(self, wanted: Restoration, start: pb.KeptRecords) -> None:
        """Copies the deleted records in segments that the source still has. Segments may be merged meanwhile."""
        tried: set[str] = set()
        deleted = range(start.kept_start_offset, start.log_start_offset)
        for _ in range(_COPY_ROUNDS if deleted else 0):
            # The newest first, because expiration moves whole ones to the trash from the other end,
            # and that needs no copy.
            segments = [
                each
                for each in reversed(await self._segments(convert.tip_from_pb(start.partition)))
                if each.state != STARTED
                and each.broker_id != REPLACED_BROKER_ID
                and each.start_offset < deleted.stop
                and each.end_offset >= deleted.start
                and each.segment_id.id not in tried
            ]
            if not segments:
                return
            tried.update(each.segment_id.id for each in segments)
            sources = map(convert.segment_metadata_from_pb, segments)
            parts = [Part(e, min(e.end_offset, deleted[-1]), _final(start)) for e in sources]
            await self._collect(copy_parts(self._work.storage, wanted, parts))

    def _has_final_part(self, number: int, first: int, last: int) -> bool:
        """Whether the deletion of some of these offsets is final.

        If that of all is, their segment was kept on other terms.
        """
        whole = [range(first, last + 1)]
        return without(whole, _final(self._starts.get(number))) not in ([], whole)

    async def _corrected(
        self, wanted: Restoration, number: int, stored: Sequence[segment_pb2.StoredSegment]
    ) -> list[segment_pb2.StoredSegment]:
        """Replaces segments with copies that lack the finally deleted records, know the outcomes of
        the log's last transactions, and have the batches that only an overlapping segment had.
        """
        storage, kept, replaced = self._work.storage, [], []
        source = TopicIdPartition(wanted.topic_id, wanted.topic, number)
        segments = [convert.segment_metadata_from_pb(each.metadata) for each in stored]
        end_offset, overlaps = max(each.end_offset for each in segments), overlaps_among(segments)
        for each, segment in zip(stored, segments, strict=True):
            outcomes = {}
            if segment.end_offset == end_offset:
                listed = await self._segments(source)
                later = (convert.segment_metadata_from_pb(e) for e in listed if e.state == FINISHED)
                outcomes = await find_outcomes(storage, segment, later)
            if unknown := [first for first, commits in outcomes.items() if commits is None]:
                self._fail(number, range(min(unknown), end_offset + 1), _UNDECIDED)
            has_final = self._has_final_part(number, segment.start_offset, segment.end_offset)
            spares = await find_spare_batches(
                storage, segment, overlaps.get(segment.segment_id, ())
            )
            copies, gains = [], bool(spares) or len(unknown) < len(outcomes)
            if gains or (has_final and await self._work.restore.is_linked(segment)):
                final = _final(self._starts.get(number)) if has_final else ()
                part = Part(segment, segment.end_offset, final, outcomes, spares)
                copies = (await self._collect(copy_parts(storage, wanted, [part])))[number]
            if copies:
                replaced.append(segment)
            kept += copies or [each]
        for segment in replaced:
            await storage.delete_segment(segment)
            self._replaced.add(segment.segment_id.id)
        return kept

    async def _erase_replaced(self, wanted: Restoration) -> None:
        """Erases what `_corrected` has deleted.

        Of an earlier attempt's, it recognises what has finally deleted records.
        """
        entries = self._work.entries

        def is_replaced(entry: TrashEntry) -> bool:
            place = entries.partition_of(entry).partition, entry.start_offset, entry.end_offset
            return entries.id_of(entry) in self._replaced or self._has_final_part(*place)

        listing = partial(entries.of_topic, wanted.target_topic, wanted.target_topic_id)
        if [entry async for entry in listing() if is_replaced(entry)]:
            await self._work.purge.erase(entry async for entry in listing() if is_replaced(entry))

    async def _collect(
        self, pages: AsyncGenerator[list[StoredSegment | str]]
    ) -> dict[int, list[segment_pb2.StoredSegment]]:
        found = defaultdict(list)
        async with aclosing(pages):
            async for page in pages:
                self._attempt.request.done += len(page)
                for each in page:
                    if isinstance(each, str):
                        self._failures.append(each)
                    else:
                        number = each.metadata.topic_id_partition.partition
                        found[number].append(convert.stored_segment_to_pb(each))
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
        """Records the segments that make a partition's log, deletes the others, and returns the
        offsets of the former.
        """
        # No broker works on the new topic, so a copy that an earlier attempt has started is finished.
        plans = plan_partition(stored, await self._segments(where), 0, offline=True)
        new = [plan for plan in plans if plan.action in (Action.ADD, Action.FINISH)]
        refused = []
        for first in range(0, len(new), _SEGMENTS_PER_REQUEST):
            page = new[first : first + _SEGMENTS_PER_REQUEST]
            response = await self._metadata.record_restored_segments(
                segments=[plan.finished() for plan in page]
            )
            if not response.is_recorded:
                refused += [plan for plan in page if not await self._add(where.partition, plan)]
            self._attempt.request.done += len(page)
        for plan in plans:
            if plan.action is Action.HOLD:
                self._fail(where.partition, plan.offsets, "they could return an erased key")
            is_spare = plan.action in (Action.SUPERSEDED, Action.RETIRE) and not refused
            if (is_spare or plan.action is Action.HOLD) and not plan.has_row:
                spare = convert.segment_metadata_from_pb(plan.metadata)
                await self._work.storage.delete_segment(spare)
        return [plan.offsets for plan in plans if plan.is_readable and plan not in refused]

    async def _add(self, number: int, plan: PlannedSegment) -> bool:
        """Records a segment that overlaps others, and returns whether it was accepted."""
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
        """Adds a partition to the result, and returns its offsets.

        It starts at the source's kept start if that is in its first segment.
        """
        number, held = where.partition, merged(segments)
        if not held:
            return []
        kept = self._starts.get(number, pb.KeptRecords()).kept_start_offset
        if held[0].start < kept < min(each.stop for each in segments):
            held, tip = without(held, [range(kept)]), convert.tip_to_pb(where)
            await self._metadata.update_earliest_log_offset(topic_id_partition=tip, offset=kept)
            self._result.kept_starts.add(partition=tip, offset=kept)
        whole, result = range(held[0].start, held[-1].stop), self._result.restore
        result.partitions.add(
            partition=number, segments=len(segments), start_offset=whole.start, end_offset=whole[-1]
        )
        for gap in without([whole], held):
            result.gaps.add(partition=number, start_offset=gap.start, end_offset=gap.stop)
        return held

    def _hand_over(self, number: int, held: Sequence[range], untiered: Container[int]) -> list[str]:
        """Ends the source's grace period up to the first offset that has not returned.

        Returns a clause for each range of those.
        """
        owed = [range(held[0].start, held[-1].stop)] if held else []
        final = _final(start := self._starts.get(number))
        if start:
            stored = start.stored_offset if start.HasField("stored_offset") else start.tiered_offset
            in_place = max(start.kept_start_offset, min(stored, start.tiered_offset))
            if held and (held[0].start <= in_place or in_place >= start.log_start_offset):
                done = next(each for each in merged([*held, *final]) if held[0].start in each)
                self._result.kept_starts.add(partition=start.partition, offset=done.stop)
            if start.kept_until_ms:
                first = start.owed_offset if start.HasField("owed_offset") else in_place
                first = min(first, in_place, *(each.start for each in owed))
                owed.append(range(first, start.log_start_offset))
        gaps = (each for each in self._restore.accepted if each.partition == number)
        accepted = [range(each.start_offset, each.end_offset) for each in gaps]
        missing = merged(without(owed, [*held, *accepted, *final]))
        awaited = () if self._restore.target.kafka_cluster_id else untiered
        return [failure(number, e, _UNTIERED if e[-1] in awaited else _GONE) for e in missing]

    def _fail(self, number: int, offsets: range, cause: str) -> None:
        self._failures.append(failure(number, offsets, cause))


def _final(start: pb.KeptRecords | None) -> list[range]:
    """Returns the offsets that no restore may return, those below the kept start first."""
    later = (range(each.start_offset, each.end_offset) for each in start.final) if start else ()
    return [range(start.kept_start_offset if start else 0), *later]
