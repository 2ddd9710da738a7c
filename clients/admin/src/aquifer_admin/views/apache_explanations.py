"""Answers `aquifer why` for a partition of Apache Kafka, as a manager does for broker nodes.

Each `Explanation` answers one question about a range of offsets: why they are `STILL_LOCAL`, why
their remote segment is `NOT_DELETED`, or whether they are `UNREADABLE`. It has a reason, which is
the name of a `WhyReason`, and a text.

`facts` holds what is known of the partition. `facts.offsets` has the leader's offsets and sizes,
and `facts.log.reported` is the last report of the leader's plugin, if there is one. The topic's
settings are known only with `--bootstrap`.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Final

from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2
from aquifer.metadata.v1 import kafka_cluster_service_pb2 as kafka_pb2
from aquifer_core.errors import (
    AquiferError,
    CorruptDataError,
    ErrorReason,
    PermissionDeniedError,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.runtime.clock import SystemClock
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState
from aquifer_core.text.amounts import as_bytes, as_duration
from aquifer_rpc.convert import segment_metadata_to_pb
from aquifer_rpc.kafka_reports import COPIERS, COPY_QUOTA

from aquifer_admin.apache.model import ApacheLog, ApacheTopic
from aquifer_admin.apache.retention import counted_bytes, first_kept, is_in_lineage
from aquifer_admin.cluster.retention import Limit
from aquifer_admin.output.values import as_time, counted
from aquifer_admin.segments.each_segment import is_of_another_plugin
from aquifer_admin.segments.explanations import Explanation, explanation
from aquifer_admin.segments.lookup import FINISHED, find_manifest
from aquifer_admin.services.connection import Session

_COPYING: Final = RemoteLogSegmentState.COPY_SEGMENT_STARTED
_EXPIRATION: Final = kafka_pb2.KAFKA_TASK_EXPIRATION
_MAX_UNFINISHED: Final = 10
_NO_SETTINGS: Final = "--bootstrap adds the topic's settings"


@dataclass(frozen=True, kw_only=True)
class _Evidence:
    """What is known of one partition.

    Attributes:
        offsets: The leader's offsets and sizes; an empty message if they are unknown.
        segments: The remote segments in metadata, in any state.
    """

    topic: ApacheTopic
    log: ApacheLog
    offsets: kafka_pb2.ReportedLog
    segments: Sequence[RemoteLogSegmentMetadata]
    now_ms: int

    def answer(
        self, question: str, reason: str, text: str, offsets: range, task: int = 0
    ) -> Explanation:
        """Builds an explanation from the names of a `WhyQuestion` and a `WhyReason`.

        If `task` is a `KafkaTask` that the leader reports as failing, its failures are added. The
        default, 0, names no task.
        """
        message = manager_pb2.Explanation(
            question=manager_pb2.WhyQuestion.Value(f"WHY_QUESTION_{question}"),
            reason=manager_pb2.WhyReason.Value(f"WHY_REASON_{reason}"),
            text=text,
            start_offset=offsets.start,
            end_offset=offsets.stop - 1,
        )
        if failure := self.failure(task):
            message.text += (
                f" {counted(failure.count, 'attempt')} failed: {failure.error or failure.reason}"
            )
            message.for_ms = failure.for_ms
            message.last_error_reason, message.last_error = failure.reason, failure.error
        return explanation(self.log.where.partition, message)

    def failure(self, task: int) -> kafka_pb2.ReportedFailure | None:
        replica = self.log.reported
        return replica.failure(kafka_pb2.KafkaTask.ValueType(task)) if replica else None

    def holding(self, offset: int) -> list[RemoteLogSegmentMetadata]:
        return [held for held in self.segments if held.start_offset <= offset <= held.end_offset]

    @cached_property
    def retained(self) -> list[RemoteLogSegmentMetadata]:
        """The segments that count for retention, by offset."""
        start, lineage = self.offsets.log_start_offset, self.offsets.diverged_lineage
        finished = (s for s in self.segments if s.state == FINISHED and s.end_offset >= start)
        return [segment for segment in finished if is_in_lineage(segment, lineage)]

    def age(self, segment: RemoteLogSegmentMetadata) -> str:
        age_ms = self.now_ms - segment.age_mark_ms
        when = (
            f"{as_duration(age_ms)} old" if age_ms >= 0 else f"{as_duration(-age_ms)} in the future"
        )
        return f"its newest record is {when}"


async def explain_log(
    session: Session, topic: ApacheTopic, log: ApacheLog, offset: int | None, segment_id: str | None
) -> list[Explanation]:
    """Explains one remote segment, one offset, or by default the partition as a whole.

    The default covers each part of the local log, some unfinished remote segments, and the oldest
    finished segment. If the log start is only remote, it also tests whether that can be read.
    """
    why_unknown = topic.why_segments_unknown
    if why_unknown and segment_id is not None:
        raise PreconditionError(
            f"the segment's state is unknown, because {why_unknown}; ask with --offset"
        )
    segments = [] if why_unknown else await session.metadata.segments(log.where)
    offsets = log.offsets or kafka_pb2.ReportedLog()
    facts = _Evidence(
        topic=topic, log=log, offsets=offsets, segments=segments, now_ms=SystemClock().now_ms()
    )
    if segment_id is not None:
        to_explain = [segment for segment in segments if str(segment.segment_id.id) == segment_id]
        if not to_explain:
            raise RemoteResourceNotFoundError(
                f"metadata has no segment {segment_id} of {topic.name}-{log.where.partition}",
                reason=ErrorReason.SEGMENT_NOT_FOUND,
            )
        # The segment is represented by its first offset in the log, or else by its last offset.
        chosen = to_explain[0]
        offset = min(max(chosen.start_offset, offsets.log_start_offset), chosen.end_offset)
    elif offset is not None:
        to_explain = facts.holding(offset)
    else:
        unfinished = [segment for segment in segments if segment.state != FINISHED]
        finished = [segment for segment in segments if segment.state == FINISHED]
        to_explain = unfinished[:_MAX_UNFINISHED] + finished[:1]
    remote = [_about(segment, _not_deleted(facts, segment)) for segment in to_explain]
    if log.offsets is None:
        text = "no broker reports that it leads the partition; see `aquifer status`"
        return [facts.answer("STILL_LOCAL", "LEADER_UNKNOWN", text, range(0)), *remote]
    local = [
        part
        for part in _still_local(facts)
        if offset is None or part.start_offset <= offset <= (part.end_offset or 0)
    ]
    if offset is None and offsets.log_start_offset < offsets.local_log_start_offset:
        offset = offsets.log_start_offset
    if offset is None:
        return [*local, *remote]
    return [*local, *remote, await _readability(session, facts, offset)]


def _about(segment: RemoteLogSegmentMetadata, answer: Explanation) -> Explanation:
    return replace(answer, segment_id=str(segment.segment_id.id))


def _still_local(facts: _Evidence) -> Iterator[Explanation]:
    """Yields why each part of the local log is still on disk.

    The parts are the copied segments, the rolled segments that are not copied yet, and the active
    segment.
    """
    log, settings = facts.offsets, facts.topic.settings
    start, end = log.local_log_start_offset, facts.log.end_offset
    if not facts.topic.is_tiered:
        text = "remote.storage.enable is false"
        yield facts.answer("STILL_LOCAL", "TIERING_DISABLED", text, range(start, end))
        return
    first_uncopied = max(start, log.highest_remote_offset + 1)
    if start < first_uncopied:
        yield from _copied_but_local(facts, range(start, first_uncopied))
    active_start = max(first_uncopied, log.active_offset)
    if first_uncopied < active_start:
        reason, text = _why_not_copied(facts, first_uncopied)
        rolled = range(first_uncopied, active_start)
        yield facts.answer("STILL_LOCAL", reason, text, rolled, kafka_pb2.KAFKA_TASK_COPY)
    reason, text = "ACTIVE_SEGMENT", "it is the active segment; only rolled segments are copied"
    if facts.log.reported is None:
        reason = "SEGMENTS_UNKNOWN"
        text = (
            "these records are not copied yet. The leader's plugin does not report whether their "
            "segments have rolled"
        )
    if log.future_timestamp_ms:
        text += f". It has a record dated {as_time(log.future_timestamp_ms)}, so it may roll only once it is full"
    elif settings is not None:
        text += (
            f". A segment rolls at {as_bytes(settings['segment.bytes'])} (segment.bytes), with the first record"
            f" after {as_duration(settings['segment.ms'])} (segment.ms), or once it is past local retention"
        )
    yield facts.answer("STILL_LOCAL", reason, text, range(active_start, end))


def _copied_but_local(facts: _Evidence, offsets: range) -> Iterator[Explanation]:
    """Yields why `offsets`, which are already copied to the store, are still on disk.

    They are split into those that Kafka's next retention check deletes and those that it keeps.
    """
    unknown = facts.topic.why_segments_unknown
    if unknown or facts.topic.settings is None:
        reason = "SEGMENTS_UNKNOWN" if unknown else "SETTINGS_UNKNOWN"
        text = f"it is remote, and stays until its local retention ends; {unknown or _NO_SETTINGS}"
        yield facts.answer("STILL_LOCAL", reason, text, offsets)
        return
    limit, local_bytes = facts.topic.settings.local, facts.log.sizes.get(facts.log.leader, 0)
    # The remote copies stand in for the local segments, whose sizes and ages are not known here.
    copies = [segment for segment in facts.retained if segment.end_offset >= offsets.start]
    oldest_kept = first_kept(copies, limit, local_bytes, facts.now_ms)
    expired_count = len(offsets)
    if oldest_kept:
        expired_count = max(0, oldest_kept.start_offset - offsets.start)
    expired, kept = offsets[:expired_count], offsets[expired_count:]
    if expired:
        text = "it is past local retention; the broker's next check deletes it (log.retention.check.interval.ms)"
        yield facts.answer("STILL_LOCAL", "LOCAL_RETENTION_DUE", text, expired)
    if oldest_kept and kept:
        text = (
            f"it is remote, and local retention is {limit.text}. That stops at the segment at "
            f"offset {oldest_kept.start_offset}: {facts.age(oldest_kept)}"
        )
        yield facts.answer("STILL_LOCAL", "LOCAL_RETENTION_NOT_REACHED", text, kept)


def _why_not_copied(facts: _Evidence, offset: int) -> tuple[str, str]:
    """Returns the reason and the text for rolled segments from `offset` on that are not copied."""
    log, reported = facts.offsets, facts.log.reported
    backlog = (
        f"{counted(log.copy_lag_segments, 'rolled segment')} of {as_bytes(log.copy_lag_bytes)}"
    )
    if facts.topic.is_copy_disabled:
        return "COPY_DISABLED", "remote.log.copy.disable is true."
    if facts.failure(kafka_pb2.KAFKA_TASK_COPY):
        return "COPY_FAILING", f"the copy of {backlog} fails."
    if reported and reported.state.loading_ms:
        text = "the plugin is still loading the partition's segment metadata"
        return "METADATA_UNREACHABLE", text
    # Only the current leader's unfinished copy is in progress. A former leader's is abandoned.
    if any(s.state == _COPYING and s.broker_id == facts.log.leader for s in facts.holding(offset)):
        return "COPYING", f"the first of {backlog} is being uploaded"
    if log.last_stable_offset < log.active_offset:
        text = f"the last stable offset is {log.last_stable_offset}, and only segments below it are copied"
        return "NOT_STABLE", text
    return _why_waiting(facts, backlog)


def _why_waiting(facts: _Evidence, backlog: str) -> tuple[str, str]:
    """Returns the reason and the text for a copy that only awaits a quota, a slot or the next run.

    `backlog` describes the waiting segments, such as "2 rolled segments of 1.0 GiB".
    """
    limits = facts.log.reported.broker.report.reached_limits if facts.log.reported else ()
    for key, reason in ((COPY_QUOTA, "WAITING_FOR_COPY_QUOTA"), (COPIERS, "WAITING_FOR_COPY_SLOT")):
        if key in limits:
            return (
                reason,
                f"{key} has held up the leader's copies lately, and {backlog} may wait for it",
            )
    text = (
        f"the next run of Kafka's copy task takes {backlog} (remote.log.manager.task.interval.ms)"
    )
    if facts.topic.is_copy_delayed:
        text += ", once they have reached remote.copy.lag.ms or remote.copy.lag.bytes"
    elif facts.topic.settings is None:
        text += f", unless copying is off; {_NO_SETTINGS}"
    return "WAITING_FOR_NEXT_RUN", text


def _not_deleted(facts: _Evidence, segment: RemoteLogSegmentMetadata) -> Explanation:
    """Explains why a remote segment still exists: retention keeps it, or its deletion is pending."""
    offsets = range(segment.start_offset, segment.end_offset + 1)
    task = 0  # The Kafka task whose failures the answer mentions; 0 for none.
    if found := _why_kept(facts, segment):
        reason, text = found
    elif facts.log.offsets is None:
        reason, text = "LEADER_UNKNOWN", "only a leader deletes it, and none reports"
    else:
        reason = "DELETION_DUE" if segment.state == FINISHED else "DELETION_PENDING"
        text, task = "the next run of Kafka's expiration task deletes it.", _EXPIRATION
        has_gap = facts.offsets.gap_end_offset != 0
        if facts.failure(task):
            reason, text = "DELETION_FAILING", "it is due, but Kafka's expiration task fails."
        elif has_gap and facts.offsets.gap_start_offset <= offsets.start:
            reason = "EXPIRATION_FAILING"
            text = "retention stops at earlier offsets that are in no segment; see `aquifer status`"
    return facts.answer("NOT_DELETED", reason, text, offsets, task)


def _why_kept(facts: _Evidence, segment: RemoteLogSegmentMetadata) -> tuple[str, str] | None:
    """Returns the reason and the text for keeping a remote segment, or None if its deletion is due."""
    # `is_left` means that Kafka has stopped tiering the topic, and left its segments behind.
    if facts.topic.is_left or not facts.topic.is_tiered:
        return "PARTITION_DELETION", "Kafka no longer tiers the topic; see `aquifer status`"
    if segment.state == _COPYING:
        text = "its copy has not finished. If its broker has given up, it expires like any segment"
        return "COPY_NOT_FINISHED", text
    if segment.state != FINISHED or segment.end_offset < facts.offsets.log_start_offset:
        return None  # Its deletion has begun, or it lies below the log start.
    if segment not in facts.retained:  # The only cause left is that it is outside the lineage.
        text = (
            "an election has given up some of its records, and it stays until the log start has "
            "passed its leader epoch"
        )
        return "NOT_IN_LINEAGE", text
    return _why_retained(facts, segment)


def _why_retained(facts: _Evidence, segment: RemoteLogSegmentMetadata) -> tuple[str, str] | None:
    """Returns how the retention limits keep a finished segment, or None if they would delete it.

    The result is the reason and the text.
    """
    if facts.topic.settings is None:
        return "SETTINGS_UNKNOWN", f"{facts.age(segment)}; {_NO_SETTINGS}"
    if (limit := facts.topic.settings.total) == Limit():
        return "RETENTION_UNLIMITED", "retention is unlimited"
    log = facts.offsets
    log_bytes = log.local_only_bytes + counted_bytes(facts.retained, log.highest_remote_offset)
    kept = first_kept(facts.retained, limit, log_bytes, facts.now_ms)
    if kept is None or segment.start_offset < kept.start_offset:
        return None
    if facts.now_ms - segment.age_mark_ms > limit.age_ms:
        text = f"it has expired, but Kafka keeps the segment at offset {kept.start_offset} before it: {facts.age(kept)}"
        return "BEHIND_OLDER_SEGMENTS", text
    return "RETENTION_NOT_REACHED", f"{facts.age(segment)}; retention is {limit.text}"


async def _readability(session: Session, facts: _Evidence, offset: int) -> Explanation:
    """Explains where an offset is read from, or why it cannot be read.

    The question is always `UNREADABLE`, also for a readable offset. The reason gives the verdict.
    """
    log, just_offset = facts.offsets, range(offset, offset + 1)
    holding_segments = [segment for segment in facts.holding(offset) if segment.state == FINISHED]
    if offset < log.log_start_offset:
        reason, text = "BELOW_LOG_START", f"the log starts at {log.log_start_offset}"
    elif offset >= facts.log.end_offset:
        reason, text = "ABOVE_LOG_END", f"the log ends at {facts.log.end_offset}"
    elif offset >= log.local_log_start_offset:
        reason, text = "READ_LOCALLY", "it is read from the broker's disk"
    elif why_unknown := facts.topic.why_segments_unknown:
        reason, text = (
            "SEGMENTS_UNKNOWN",
            f"it is remote. Its segment is unknown, because {why_unknown}",
        )
    elif not holding_segments:
        reason = "NO_SEGMENT"
        text = "the metadata service has no finished segment with it; see `aquifer status`"
    else:
        tested = holding_segments[-1]
        reason, text = await _test_read(session, facts, tested, offset)
        return _about(tested, facts.answer("UNREADABLE", reason, text, just_offset))
    return facts.answer("UNREADABLE", reason, text, just_offset)


async def _test_read(
    session: Session, facts: _Evidence, segment: RemoteLogSegmentMetadata, offset: int
) -> tuple[str, str]:
    """Reads `offset` from a remote segment, and returns the reason and the text for the result.

    If the broker reports that it cannot read the segment, the segment counts as unreadable even if
    the test read succeeds.
    """
    failure, manifest = facts.failure(kafka_pb2.KAFKA_TASK_READ), None
    # This text remains only if the segment has no manifest because another plugin wrote it.
    text = "the previous storage plugin serves it, so no read was tried"
    try:
        if manifest := await find_manifest(session, segment):
            text, message = "a test read succeeded", segment_metadata_to_pb(segment)
            await session.storage.fetch_records(metadata=message, fetch_offset=offset, max_bytes=1)
        elif not await is_of_another_plugin(session, segment):
            return "OBJECTS_MISSING", "the segment is in metadata, but not in the store"
    except PermissionDeniedError:
        text = "its manifest is in the store. No read was tried, because that needs an operator"
    except RemoteResourceNotFoundError as error:
        return "OBJECTS_MISSING", error.message
    except CorruptDataError as error:
        return "OBJECTS_CORRUPT", error.message
    except AquiferError as error:
        lacks_key = error.reason is ErrorReason.ENCRYPTION_KEY_UNAVAILABLE
        return "ENCRYPTION_KEY_UNAVAILABLE" if lacks_key else "STORE_UNREACHABLE", error.message
    # A failed read is reported with the last offset of its segment.
    if failure and failure.offset == segment.end_offset:
        reason = "OBJECTS_CORRUPT" if manifest else "OBJECTS_MISSING"
        return reason, f"the broker cannot read it: {failure.error}"
    return "READABLE", text
