"""Explains to an operator why a segment is still local, not yet deleted, or unreadable.

The explanations are derived from `Evidence`, a snapshot of the partition's state. A part of it that
could not be looked up is an `Unknown`, which has the reason.
"""

from collections.abc import Callable
from typing import Final

from aquifer_core.errors import AquiferError, NotLeaderError, RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import Clock, RemoteLogMetadataManager, RetentionPlan
from aquifer_core.remote_log.local_log import LogDescription
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

from aquifer_manager.domain.explain.evidence import Evidence, Unknown, reason_of_error
from aquifer_manager.domain.explain.listing import (
    Choice,
    Holding,
    Listing,
    MostOverdue,
    OneSegment,
    read_listing,
)
from aquifer_manager.domain.explain.local import LocalSegment, explain_local, local_segments
from aquifer_manager.domain.explain.reading import ReadExplainer
from aquifer_manager.domain.explain.reasons import Explanation, WhyQuestion, WhyReason
from aquifer_manager.domain.explain.remote import explain_not_deleted
from aquifer_manager.domain.explain.rewrites import explain_rewrites
from aquifer_manager.domain.partitions.assignment import Assignment
from aquifer_manager.domain.partitions.leader_log import LeaderLogs
from aquifer_manager.domain.partitions.registry import Registry
from aquifer_manager.domain.partitions.topic_config import EffectiveRetention
from aquifer_manager.domain.retention.deletion_failures import DeletionFailures
from aquifer_manager.domain.retention.expiration_task import ExpirationTask
from aquifer_manager.domain.rewrite.task import RewriteTask
from aquifer_manager.domain.scheduling.pauses import PausedTasks
from aquifer_manager.domain.scheduling.scheduler import Scheduler
from aquifer_manager.domain.scheduling.tasks import TaskKey, TaskType

_MAX_SEGMENTS: Final = 20_000
_FINISHED: Final = RemoteLogSegmentState.COPY_SEGMENT_FINISHED


class Explainer:
    """Collects a partition's current state and derives explanations from it."""

    def __init__(
        self,
        registry: Registry,
        scheduler: Scheduler,
        logs: LeaderLogs,
        metadata: RemoteLogMetadataManager,
        expiration: ExpirationTask,
        *,
        failures: DeletionFailures,
        reading: ReadExplainer,
        pauses: PausedTasks,
        clock: Clock,
        rewrites: RewriteTask | None = None,
    ) -> None:
        self._registry = registry
        self._scheduler = scheduler
        self._logs = logs
        self._metadata = metadata
        self._expiration = expiration
        self._failures = failures
        self._reading = reading
        self._pauses = pauses
        self._clock = clock
        self._rewrites = rewrites

    async def explain_partition(self, tip: TopicIdPartition) -> list[Explanation]:
        """Returns explanations for the parts of a partition that are most likely to be overdue.

        They cover, in this order:

        * the oldest local segment, and the oldest one that is not copied yet;
        * unfinished copies and deletions, and the oldest remote segment;
        * a read of the log's first offset, if that is only remote;
        * pending merges or compaction.
        """
        evidence = await self._collect_evidence(tip, MostOverdue())
        oldest_local = _oldest_local(evidence)
        unfinished = [segment for segment in evidence.chosen() if segment.state is not _FINISHED]
        oldest_finished = [segment for segment in evidence.chosen() if segment.state is _FINISHED]
        answers = _local_explanations(evidence, lambda segment: segment in oldest_local)
        answers += _remote_explanations(evidence, [*unfinished, *oldest_finished])
        log = evidence.log
        if not isinstance(log, Unknown) and log.log_start_offset < log.local_log_start_offset:
            answers.append(await self._reading.explain(tip, evidence, log.log_start_offset))
        assignment = self._registry.observed_leader(tip)
        if (
            self._rewrites
            and assignment
            and assignment.config.rewrite
            and not isinstance(log, Unknown)
        ):
            answers += await explain_rewrites(self._rewrites, assignment, evidence)
        return answers

    async def explain_offset(self, tip: TopicIdPartition, offset: int) -> list[Explanation]:
        """Explains the local and remote segments that hold an offset, and whether it can be read."""
        evidence = await self._collect_evidence(tip, Holding(offset), to_offset=offset)
        answers = _local_explanations(
            evidence, lambda segment: segment.start_offset <= offset <= segment.end_offset
        )
        answers += _remote_explanations(evidence, evidence.chosen())
        answers.append(await self._reading.explain(tip, evidence, offset))
        return answers

    async def explain_segment(
        self, tip: TopicIdPartition, segment_id: KafkaUuid
    ) -> list[Explanation]:
        """Explains a remote segment, the local one with its first offset, and a read of that offset.

        If the log starts within the segment, the log start is used instead of the first offset.

        Raises:
            RemoteResourceNotFoundError: metadata does not have it (SEGMENT_NOT_FOUND).
            AquiferError: the metadata request failed.
        """
        evidence = await self._collect_evidence(tip, OneSegment(segment_id))
        if isinstance(evidence.listing, Unknown) and evidence.listing.error is not None:
            raise evidence.listing.error
        segments = evidence.chosen()
        if not segments:
            raise RemoteResourceNotFoundError(
                f"metadata has no segment {segment_id} of {tip}",
                metadata={"segmentId": str(segment_id)},
            )
        start = segments[0].start_offset
        if not isinstance(evidence.log, Unknown):
            start = min(max(start, evidence.log.log_start_offset), segments[0].end_offset)
        answers = _local_explanations(
            evidence, lambda segment: segment.start_offset <= start <= segment.end_offset
        )
        answers += _remote_explanations(evidence, segments)
        answers.append(await self._reading.explain(tip, evidence, start))
        return answers

    async def _collect_evidence(
        self, tip: TopicIdPartition, choice: Choice, *, to_offset: int | None = None
    ) -> Evidence:
        """Collects a partition's state from the registry, its leader, metadata and the scheduler.

        `choice` selects the remote segments to explain, among those that start at or below
        `to_offset`. A failed lookup becomes an `Unknown`.
        """
        partition = self._registry.get(tip)
        keys = [TaskKey(tip, kind) for kind in TaskType]
        assignment = self._registry.observed_leader(tip)
        log = await self._log(assignment)
        retention = None if partition is None else self._expiration.retention(partition.config)
        now_ms = self._clock.now_ms()
        listing: Listing | Unknown
        try:
            listing = await read_listing(
                self._metadata,
                tip,
                choice,
                work=None if partition is None else partition.work,
                log=None if isinstance(log, Unknown) else log,
                kept_from_ms=_kept_from_ms(retention, now_ms),
                to_offset=to_offset,
            )
        except AquiferError as error:
            reason = reason_of_error(error.reason.value, WhyReason.METADATA_UNREACHABLE)
            listing = Unknown(reason=reason, text=error.message, error=error)
        return Evidence(
            now_ms=now_ms,
            config=None if partition is None else partition.config,
            work=None if partition is None else partition.work,
            log=log,
            listing=listing,
            plan=await self._plan(assignment, log),
            tasks={state.key.type: state for state in self._scheduler.states(keys)},
            pauses=self._pauses.of(tip),
            failing={
                failure.segment.segment_id.id: failure
                for failure in self._failures.failing()
                if failure.segment.topic_id_partition == tip
            },
            retention=retention,
            copy_abandoned_after_ms=self._expiration.copy_abandoned_after_ms,
        )

    async def _log(self, assignment: Assignment | None) -> LogDescription | Unknown:
        """Describes the leader's log, or returns an `Unknown` that says why that is not possible."""
        if assignment is None:
            text = "its leader is not registered with this manager"
            return Unknown(reason=WhyReason.LEADER_UNKNOWN, text=text)
        try:
            return await self._logs.describe(assignment, max_segments=_MAX_SEGMENTS)
        except NotLeaderError as error:
            return Unknown(reason=WhyReason.LEADERSHIP_MOVED, text=error.message, error=error)
        except AquiferError as error:
            text = f"broker {assignment.broker_id} at {assignment.address}: {error.message}"
            return Unknown(reason=WhyReason.BROKER_UNREACHABLE, text=text, error=error)

    async def _plan(
        self, assignment: Assignment | None, log: LogDescription | Unknown
    ) -> RetentionPlan | None:
        """Returns what retention would delete now, or None if that cannot be determined."""
        if assignment is None or isinstance(log, Unknown):
            return None
        try:
            return await self._expiration.plan(assignment, log)
        except AquiferError:
            # The listing reports the same metadata failure.
            return None


def _kept_from_ms(retention: EffectiveRetention | None, now_ms: int) -> int | None:
    return (
        None if retention is None or retention.retention_ms < 0 else now_ms - retention.retention_ms
    )


def _oldest_local(evidence: Evidence) -> list[LocalSegment]:
    """The oldest local segment and the oldest uncopied one, which may be the same."""
    if isinstance(evidence.log, Unknown):
        return []
    highest = evidence.highest_remote_offset()
    segments = list(local_segments(evidence.log))
    uncopied = [segment for segment in segments if segment.active or segment.end_offset > highest]
    return [segments[0], uncopied[0]]


def _local_explanations(
    evidence: Evidence, wanted: Callable[[LocalSegment], bool]
) -> list[Explanation]:
    log = evidence.log
    if isinstance(log, Unknown):
        return [_unknown(WhyQuestion.STILL_LOCAL, log)]
    return [
        explain_local(evidence, log, segment) for segment in local_segments(log) if wanted(segment)
    ]


def _remote_explanations(
    evidence: Evidence, segments: list[RemoteLogSegmentMetadata]
) -> list[Explanation]:
    if isinstance(evidence.listing, Unknown):
        return [_unknown(WhyQuestion.NOT_DELETED, evidence.listing)]
    return [explain_not_deleted(evidence, segment) for segment in segments]


def _unknown(question: WhyQuestion, unknown: Unknown) -> Explanation:
    """Returns the explanation for a failed lookup. It has the empty range of offsets 0 to -1."""
    error = unknown.error
    return Explanation(
        question=question,
        reason=unknown.reason,
        text=unknown.text,
        start_offset=0,
        end_offset=-1,
        last_error_reason="" if error is None else error.reason.value,
        last_error="" if error is None else error.message,
    )
