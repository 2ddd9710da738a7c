"""Compares a partition's metadata with the stored objects and their checksums.

A segment is *listed* if metadata lists it. A listed segment can be *missing* from the store or
*corrupt*. An unlisted segment in the store is *extra*, and a *proven orphan* if it is safe to
delete. A segment's *coverage* tells which of its offsets other segments have. Each *finding* is a
`TaskAction`.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

import structlog
from aquifer_core.errors import AquiferError, CorruptDataError, RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import Clock, RemoteLogMetadataManager, RemoteStorageManager
from aquifer_core.remote_log.local_log import LogDescription
from aquifer_core.runtime.checked_clock import expiry_time_ms
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

from aquifer_manager.domain.partitions.segment_pages import listed_segments, segment_pages
from aquifer_manager.domain.ports import Telemetry
from aquifer_manager.domain.scheduling.tasks import (
    ActionKind,
    Remedy,
    TaskAction,
    TaskKey,
    TaskOutcome,
)
from aquifer_manager.domain.scrub.coverage import Coverage, Coverages
from aquifer_manager.domain.scrub.listings import is_stored, unlisted_segments
from aquifer_manager.domain.scrub.orphans import ExtraReason, classify_extra
from aquifer_manager.domain.scrub.repair import ScrubRepair

logger = structlog.get_logger(__name__)

_FINISHED: Final = RemoteLogSegmentState.COPY_SEGMENT_FINISHED

_MAX_FINDINGS: Final = 2500
"""Limit per run and per listing, so that the findings fit in one response."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Checked:
    """Check results of the listed segments.

    Attributes:
        findings: missing and corrupt segments.
        to_offset: segments that start above it were not checked; None if all were.
    """

    findings: list[TaskAction]
    to_offset: int | None = None


class ScrubTask:
    """Reports missing, extra and corrupt segments, and repairs them on request.

    A scrub streams the listings of the store and of metadata, and ends early after many findings.
    It is safe while segments are copied and deleted:

    - An unlisted segment is extra only if it is at least `grace_ms` old, and its history in
      metadata shows no copy that started during the scrub.
    - A segment is missing only if metadata still has it as finished after the store was checked.
    """

    def __init__(
        self,
        storage: RemoteStorageManager,
        metadata: RemoteLogMetadataManager,
        healing: ScrubRepair,
        *,
        clock: Clock,
        telemetry: Telemetry,
        grace_ms: int = 600_000,
    ) -> None:
        self._storage = storage
        self._metadata = metadata
        self._repair = healing
        self._clock = clock
        self._telemetry = telemetry
        self._grace_ms = grace_ms

    async def run(
        self,
        key: TaskKey,
        *,
        deep: bool = True,
        heal: bool = False,
        discard_lost: bool = False,
        gaps: Sequence[range] = (),
    ) -> TaskOutcome:
        """Scrubs one partition.

        Args:
            key: the partition, which may be unregistered or deleted.
            deep: reads every byte back; otherwise only existence is checked.
            heal: removes proven orphans and copies missing segments again; otherwise remedies are
                only reported. A failed repair keeps its finding, with the reason.
            discard_lost: with `heal`, also replaces corrupt segments, and deletes the missing and
                corrupt ones that cannot be copied again.
            gaps: the partition's recorded gaps. A segment can span a gap without having its
                records, so an orphan within a gap is never removed as a duplicate.

        Raises:
            AquiferError: metadata or storage did not respond; nothing is concluded from that.
        """
        tip = key.topic_id_partition
        with self._telemetry.span("scrub", tip, {"deep": int(deep), "heal": int(heal)}):
            unlisted, has_all_unlisted = await self._find_unlisted(tip)
            checked = await self._check_listed(tip, deep=deep)
            damaged, coverages = await self._recheck(tip, unlisted, checked)
            log = await self._repair.leader_log(tip)
            actions = await self._find_extra(unlisted, coverages, log, gaps)
            actions += [
                await self._repair.advise(finding, coverages.of(finding.segment.segment_id.id))
                for finding in damaged
            ]
            actions = [await self._warn_if_readable(action) for action in actions]
            if heal:
                actions = [
                    await self._heal(action, discard_lost=discard_lost) for action in actions
                ]
        ended_early = not has_all_unlisted or checked.to_offset is not None
        return TaskOutcome(actions=tuple(actions), more_work=ended_early)

    async def _find_unlisted(
        self, tip: TopicIdPartition
    ) -> tuple[list[RemoteLogSegmentMetadata], bool]:
        """Returns the unlisted segments older than the grace period, and whether those are all.

        At most `_MAX_FINDINGS` segments are returned.
        """
        cutoff_ms = expiry_time_ms(self._clock) - self._grace_ms
        segments: list[RemoteLogSegmentMetadata] = []
        async with closing(unlisted_segments(self._storage, self._metadata, tip)) as unlisted:
            async for segment in unlisted:
                if segment.event_timestamp_ms > cutoff_ms:
                    continue
                if len(segments) == _MAX_FINDINGS:
                    return segments, False
                segments.append(segment)
        return segments, True

    async def _check_listed(self, tip: TopicIdPartition, *, deep: bool) -> _Checked:
        """Checks the finished segments that metadata lists, and stops after `_MAX_FINDINGS` findings.

        Segments that start after the last one that was listed when the check began are skipped.
        """
        findings: list[TaskAction] = []
        last_start_offset = await self._last_start_offset(tip)
        async with closing(segment_pages(self._metadata, tip)) as pages:
            async for page in pages:
                for segment in page:
                    if segment.start_offset > last_start_offset:
                        return _Checked(findings=findings)
                    if segment.state is not _FINISHED:
                        continue
                    if len(findings) == _MAX_FINDINGS:
                        return _Checked(findings=findings, to_offset=segment.start_offset - 1)
                    if (finding := await self._check(segment, deep=deep)) is not None:
                        findings.append(finding)
        return _Checked(findings=findings)

    async def _last_start_offset(self, tip: TopicIdPartition) -> int:
        """Returns the start offset of the last listed segment. The scan ends there, since copying may outpace it."""
        last = -1
        async with closing(listed_segments(self._metadata, tip)) as listing:
            async for segment in listing:
                last = segment.start_offset
        return last

    async def _recheck(
        self, tip: TopicIdPartition, unlisted: list[RemoteLogSegmentMetadata], checked: _Checked
    ) -> tuple[list[TaskAction], Coverages]:
        """Lists metadata again to confirm the findings of `checked`, and to compute coverage.

        A segment that was deleted during the check only looked missing or corrupt, so a finding is
        confirmed only if its segment is still finished in metadata.

        Returns:
            The confirmed findings, and the coverage of each unlisted, missing or corrupt segment.
            Only segments that were checked and had no finding count towards that coverage.
        """
        suspects = {finding.segment.segment_id.id: finding for finding in checked.findings}
        coverages = Coverages([*unlisted, *(finding.segment for finding in checked.findings)])
        still_finished: set[KafkaUuid] = set()
        if not suspects and not unlisted:
            return [], coverages
        async with closing(listed_segments(self._metadata, tip)) as listing:
            async for segment in listing:
                if segment.segment_id.id in suspects:
                    if segment.state is _FINISHED:
                        still_finished.add(segment.segment_id.id)
                elif checked.to_offset is None or segment.start_offset <= checked.to_offset:
                    coverages.note(segment)
        confirmed = [
            finding for segment_id, finding in suspects.items() if segment_id in still_finished
        ]
        return confirmed, coverages

    async def _find_extra(
        self,
        unlisted: list[RemoteLogSegmentMetadata],
        coverages: Coverages,
        log: LogDescription | None,
        gaps: Sequence[range],
    ) -> list[TaskAction]:
        """Returns a finding for each unlisted segment that is extra, with a remedy if it may be removed.

        `log` is the leader's log, if known. A segment that overlaps one of the `gaps` is never
        taken for a duplicate: other segments can span a gap without having the gap's records.
        """
        findings = []
        for segment in unlisted:
            coverage = coverages.of(segment.segment_id.id)
            reason = await classify_extra(
                self._metadata, segment, coverage, log, any_listed=coverages.any_noted
            )
            looks_like_duplicate = reason is ExtraReason.NOT_IN_METADATA
            if looks_like_duplicate and _overlaps_gap(segment, gaps):
                reason = ExtraReason.MAY_BE_THE_ONLY_COPY
            if reason is not None:
                remedy = Remedy.REMOVE if reason.proven else Remedy.NONE
                findings.append(
                    TaskAction(
                        segment=segment, action=ActionKind.EXTRA, reason=reason.value, remedy=remedy
                    )
                )
        # Skip segments deleted since the listing.
        return [finding for finding in findings if await is_stored(self._storage, finding.segment)]

    async def _check(self, segment: RemoteLogSegmentMetadata, *, deep: bool) -> TaskAction | None:
        """Returns a finding if a segment is missing or corrupt, or None if it is intact.

        Checksums of the data are verified only if `deep` is set.
        """
        try:
            # Check that the objects exist before verifying.
            await self._storage.describe_segment(segment)
            if not deep:
                return None
            async with closing(self._storage.verify_segment(segment)) as progress:
                async for step in progress:
                    if step.findings:
                        reason = f"CHECKSUM_MISMATCH {step.findings[0].part}"
                        return TaskAction(segment=segment, action=ActionKind.CORRUPT, reason=reason)
        except RemoteResourceNotFoundError:
            return TaskAction(segment=segment, action=ActionKind.MISSING, reason="NOT_IN_STORE")
        except CorruptDataError as error:
            reason = f"CHECKSUM_MISMATCH {error.metadata.get('part', 'manifest')}"
            return TaskAction(
                segment=segment, action=ActionKind.CORRUPT, reason=reason, detail=error.message
            )
        return None

    async def _warn_if_readable(self, finding: TaskAction) -> TaskAction:
        """Returns the finding, with a warning if its segment has no remedy but is partly readable.

        Accepting the loss of such a segment gives up the readable part too.
        """
        if finding.action is ActionKind.EXTRA or finding.remedy is not Remedy.NONE:
            return finding
        segment = finding.segment
        try:
            async with closing(
                self._storage.fetch_records(segment, segment.start_offset, 1)
            ) as pieces:
                await anext(pieces, None)
        except RemoteResourceNotFoundError, CorruptDataError:
            return finding
        note = "some of its records can still be consumed; copy them before you accept the loss"
        return replace(finding, detail="; ".join(filter(None, (finding.detail, note))))

    async def _heal(self, finding: TaskAction, *, discard_lost: bool) -> TaskAction:
        """Applies a finding's remedy, and returns the finding with the outcome or the error.

        `discard_lost` adds two repairs:

        - An extra segment that has a manifest but no log object is removed.
        - A missing or corrupt segment whose remedy is not REMOVE is checked once more. If it is
          still damaged, the records that exist elsewhere are copied, and the segment is deleted.
        """
        may_discard = discard_lost and finding.action is not ActionKind.EXTRA
        try:
            if discard_lost and await self._is_bare_manifest(finding):
                return await self._repair.remove(replace(finding, remedy=Remedy.REMOVE))
            if finding.remedy is Remedy.NONE and not may_discard:
                return finding
            if may_discard and finding.remedy is not Remedy.REMOVE:
                if await self._check(finding.segment, deep=True) is None:
                    return _without_remedy(finding, "it is intact now")
                return await self._repair.replace_or_discard(finding)
            is_missing = finding.action is ActionKind.MISSING
            apply_remedy = self._repair.heal_missing if is_missing else self._remove_orphan
            return await apply_remedy(finding)
        except AquiferError as error:
            segment_id = str(finding.segment.segment_id.id)
            logger.warning("finding_not_healed", segment_id=segment_id, error=str(error))
            return replace(finding, detail=f"{error.reason.value}: {error.message}")

    async def _is_bare_manifest(self, finding: TaskAction) -> bool:
        """Whether a segment reported as possibly the only copy has no log object, and so no records."""
        if finding.reason != ExtraReason.MAY_BE_THE_ONLY_COPY:
            return False
        try:
            await self._storage.describe_segment(finding.segment)
        except RemoteResourceNotFoundError as error:
            return error.metadata.get("part") == "log"
        return False

    async def _remove_orphan(self, finding: TaskAction) -> TaskAction:
        """Removes an orphan, if a new look at metadata and the leader still proves that it is safe.

        An overlapping segment counts towards the proof only if its objects are in the store.
        """
        segment = finding.segment
        tip = segment.topic_id_partition
        coverage = Coverage(segment)
        # Whether metadata has other segments of the partition. If it knows nothing of the
        # partition, it may be the wrong database, and `classify_extra` allows no removal.
        any_listed = False
        async with closing(listed_segments(self._metadata, tip)) as listing:
            async for other in listing:
                if other.segment_id == segment.segment_id:
                    return _without_remedy(finding, "it is now in metadata")
                if other.start_offset > segment.end_offset:
                    any_listed = True
                    break
                may_cover = other.state is _FINISHED and other.end_offset >= segment.start_offset
                if not may_cover:
                    any_listed = True
                elif await self._check(other, deep=False) is None:  # its objects exist
                    any_listed = True
                    coverage.note(other)
        log = await self._repair.leader_log(tip)
        reason = await classify_extra(self._metadata, segment, coverage, log, any_listed=any_listed)
        if reason is None or not reason.proven:
            return _without_remedy(finding, "it is no longer a proven orphan")
        return await self._repair.remove(finding)


def _overlaps_gap(segment: RemoteLogSegmentMetadata, gaps: Sequence[range]) -> bool:
    return any(gap.start <= segment.end_offset and segment.start_offset < gap.stop for gap in gaps)


def _without_remedy(finding: TaskAction, detail: str) -> TaskAction:
    return TaskAction(
        segment=finding.segment, action=finding.action, reason=finding.reason, detail=detail
    )
