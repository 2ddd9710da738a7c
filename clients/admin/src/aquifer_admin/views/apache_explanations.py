"""Explains the segments of Apache Kafka's partitions, with the reasons that a manager gives for the broker nodes."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2
from aquifer.metadata.v1 import kafka_cluster_service_pb2 as kafka_pb2
from aquifer_core.errors import (
    AquiferError,
    CorruptDataError,
    ErrorReason,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.runtime.clock import SystemClock
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState
from aquifer_core.text.amounts import as_bytes, as_duration

from aquifer_admin.apache.model import ApacheLog, ApacheTopic
from aquifer_admin.cluster.retention import Limit
from aquifer_admin.output.values import counted
from aquifer_admin.segments.each_segment import is_of_another_plugin
from aquifer_admin.segments.explanations import Explanation, explanation
from aquifer_admin.segments.lookup import FINISHED, find_manifest
from aquifer_admin.services.connection import Session

_COPYING: Final = RemoteLogSegmentState.COPY_SEGMENT_STARTED
_MAX_UNFINISHED: Final = 10
_NO_SETTINGS: Final = "--bootstrap adds the topic's settings"


@dataclass(frozen=True, slots=True, kw_only=True)
class _Evidence:
    topic: ApacheTopic
    log: ApacheLog
    offsets: kafka_pb2.ReportedLog
    segments: Sequence[RemoteLogSegmentMetadata]
    now_ms: int

    def answer(
        self, question: str, reason: str, text: str, offsets: range, task: int = 0
    ) -> Explanation:
        """Builds an explanation from the names of a `WhyQuestion` and a `WhyReason`. Adds the failures of a `KafkaTask` if one is given."""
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


async def explain_log(
    session: Session, topic: ApacheTopic, log: ApacheLog, offset: int | None, segment_id: str | None
) -> list[Explanation]:
    """Explains an offset, a remote segment, or else each part of the local log and the oldest remote segment."""
    unknown = topic.why_segments_unknown
    if unknown and segment_id is not None:
        raise PreconditionError(
            f"the segment's state is unknown, because {unknown}; ask with --offset"
        )
    segments = [] if unknown else await session.metadata.segments(log.where)
    offsets = log.offsets or kafka_pb2.ReportedLog()
    facts = _Evidence(
        topic=topic, log=log, offsets=offsets, segments=segments, now_ms=SystemClock().now_ms()
    )
    if segment_id is not None:
        chosen = [segment for segment in segments if str(segment.segment_id.id) == segment_id]
        if not chosen:
            raise RemoteResourceNotFoundError(
                f"metadata has no segment {segment_id} of {topic.name}-{log.where.partition}",
                reason=ErrorReason.SEGMENT_NOT_FOUND,
            )
        offset = min(max(chosen[0].start_offset, offsets.log_start_offset), chosen[0].end_offset)
    elif offset is not None:
        chosen = facts.holding(offset)
    else:
        chosen = [segment for segment in segments if segment.state != FINISHED][:_MAX_UNFINISHED]
        chosen += [segment for segment in segments if segment.state == FINISHED][:1]
    remote = [_about(segment, _not_deleted(facts, segment)) for segment in chosen]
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
    return [
        *local,
        *remote,
        *([] if offset is None else [await _readability(session, facts, offset)]),
    ]


def _about(segment: RemoteLogSegmentMetadata, answer: Explanation) -> Explanation:
    return replace(answer, segment_id=str(segment.segment_id.id))


def _still_local(facts: _Evidence) -> Iterator[Explanation]:
    log, settings = facts.offsets, facts.topic.settings
    start, end = log.local_log_start_offset, facts.log.end_offset
    if not facts.topic.is_tiered:
        text = "remote.storage.enable is false"
        yield facts.answer("STILL_LOCAL", "TIERING_DISABLED", text, range(start, end))
        return
    uncopied = max(start, log.highest_remote_offset + 1)
    if start < uncopied:
        yield facts.answer(
            "STILL_LOCAL", *_why_copied_is_local(facts, start), range(start, uncopied)
        )
    active = max(uncopied, log.active_offset)
    if uncopied < active:
        task = kafka_pb2.KAFKA_TASK_COPY
        yield facts.answer(
            "STILL_LOCAL", *_why_not_copied(facts, uncopied), range(uncopied, active), task
        )
    text = "it is the active segment; only rolled segments are copied"
    if facts.log.reported is None:
        text = "these records are not copied yet. The leader's plugin does not report whether their segments have rolled"
    if settings is not None:
        text += (
            f". A segment rolls at {as_bytes(settings['segment.bytes'])} (segment.bytes), or with"
            f" the first record after {as_duration(settings['segment.ms'])} (segment.ms)"
        )
    yield facts.answer("STILL_LOCAL", "ACTIVE_SEGMENT", text, range(active, end))


def _why_copied_is_local(facts: _Evidence, offset: int) -> tuple[str, str]:
    if facts.topic.settings is None:
        text = f"it is remote, and stays until its local retention ends; {_NO_SETTINGS}"
        return "LOCAL_RETENTION_NOT_REACHED", text
    limit, local_bytes = facts.topic.settings.local, facts.log.sizes.get(facts.log.leader, 0)
    if any(_is_due(facts, segment, limit, local_bytes) for segment in facts.holding(offset)):
        text = "it is past local retention; the broker's next check deletes it (log.retention.check.interval.ms)"
        return "LOCAL_RETENTION_DUE", text
    return "LOCAL_RETENTION_NOT_REACHED", f"it is remote, and local retention is {limit.text}"


def _why_not_copied(facts: _Evidence, offset: int) -> tuple[str, str]:
    log, reported = facts.offsets, facts.log.reported
    waits = f"{counted(log.copy_lag_segments, 'rolled segment')} of {as_bytes(log.copy_lag_bytes)}"
    if facts.topic.is_copy_disabled:
        return "COPY_DISABLED", "remote.log.copy.disable is true."
    if facts.failure(kafka_pb2.KAFKA_TASK_COPY):
        return "COPY_FAILING", f"the copy of {waits} fails."
    if reported and reported.state.loading_ms:
        text = "the plugin is still loading the partition's segment metadata"
        return "METADATA_UNREACHABLE", text
    if any(segment.state == _COPYING for segment in facts.holding(offset)):
        return "COPYING", f"the first of {waits} is being uploaded"
    if log.last_stable_offset < log.active_offset:
        text = f"the last stable offset is {log.last_stable_offset}, and only segments below it are copied"
        return "NOT_STABLE", text
    text = f"the next run of Kafka's copy task takes {waits} (remote.log.manager.task.interval.ms)"
    if facts.topic.is_copy_delayed:
        text += ", once they have reached remote.copy.lag.ms or remote.copy.lag.bytes"
    elif facts.topic.settings is None:
        text += f", unless copying is off; {_NO_SETTINGS}"
    return "WAITING_FOR_NEXT_RUN", text


def _not_deleted(facts: _Evidence, segment: RemoteLogSegmentMetadata) -> Explanation:
    offsets = range(segment.start_offset, segment.end_offset + 1)
    if facts.topic.is_left or not facts.topic.is_tiered:
        text = "Kafka no longer tiers the topic; see `aquifer status`"
        return facts.answer("NOT_DELETED", "PARTITION_DELETION", text, offsets)
    if segment.state == _COPYING:
        text = "its copy has not finished; Kafka deletes it if it has given up"
        return facts.answer("NOT_DELETED", "COPY_NOT_FINISHED", text, offsets)
    settings = facts.topic.settings
    limit = settings.total if settings else Limit()
    total_bytes = facts.offsets.local_only_bytes + sum(
        remote.segment_size_bytes
        for remote in facts.segments
        if remote.state == FINISHED and remote.start_offset >= segment.start_offset
    )
    is_due = offsets.stop <= facts.offsets.log_start_offset or _is_due(
        facts, segment, limit, total_bytes
    )
    if segment.state != FINISHED or is_due:
        reason = "DELETION_DUE" if segment.state == FINISHED else "DELETION_PENDING"
        task = kafka_pb2.KAFKA_TASK_EXPIRATION
        text = "the next run of Kafka's expiration task deletes it."
        reason = "DELETION_FAILING" if facts.failure(task) else reason
        return facts.answer("NOT_DELETED", reason, text, offsets, task)
    if settings is not None and limit == Limit():
        return facts.answer("NOT_DELETED", "RETENTION_UNLIMITED", "retention is unlimited", offsets)
    text = f"its newest record is {as_duration(max(0, facts.now_ms - segment.age_mark_ms))} old; "
    text += f"retention is {limit.text}" if settings else _NO_SETTINGS
    return facts.answer("NOT_DELETED", "RETENTION_NOT_REACHED", text, offsets)


def _is_due(
    facts: _Evidence, segment: RemoteLogSegmentMetadata, limit: Limit, log_bytes: int
) -> bool:
    is_too_large = log_bytes - segment.segment_size_bytes >= limit.size_bytes
    return is_too_large or facts.now_ms - segment.age_mark_ms > limit.age_ms


async def _readability(session: Session, facts: _Evidence, offset: int) -> Explanation:
    """Explains where an offset is read from, or why it cannot be read. UNREADABLE names the question, not the verdict."""
    log, at = facts.offsets, range(offset, offset + 1)
    held = [segment for segment in facts.holding(offset) if segment.state == FINISHED]
    if offset < log.log_start_offset:
        reason, text = "BELOW_LOG_START", f"the log starts at {log.log_start_offset}"
    elif offset >= facts.log.end_offset:
        reason, text = "ABOVE_LOG_END", f"the log ends at {facts.log.end_offset}"
    elif offset >= log.local_log_start_offset:
        reason, text = "READ_LOCALLY", "it is read from the broker's disk"
    elif unknown := facts.topic.why_segments_unknown:
        text = f"it is remote. Its segment is unknown, because {unknown}"
        # The managers' reasons have none for this.
        found = facts.answer("UNREADABLE", "UNSPECIFIED", text, at)
        return replace(found, reason="SEGMENTS_UNKNOWN", finding="not_checked")
    elif not held:
        reason = "NO_SEGMENT"
        text = "the metadata service has no finished segment with it; see `aquifer status`"
    else:
        found = facts.answer("UNREADABLE", *await _check_objects(session, facts, held[-1]), at)
        return _about(held[-1], found)
    return facts.answer("UNREADABLE", reason, text, at)


async def _check_objects(
    session: Session, facts: _Evidence, segment: RemoteLogSegmentMetadata
) -> tuple[str, str]:
    failure = facts.failure(kafka_pb2.KAFKA_TASK_READ)
    try:
        manifest = await find_manifest(session, segment)
        if manifest is None and not await is_of_another_plugin(session, segment):
            return "OBJECTS_MISSING", "the segment is in metadata, but not in the store"
    except CorruptDataError as error:
        return "OBJECTS_CORRUPT", error.message
    except AquiferError as error:
        return "STORE_UNREACHABLE", error.message
    if failure and failure.offset == segment.end_offset:
        reason = "OBJECTS_CORRUPT" if manifest else "OBJECTS_MISSING"
        return reason, f"the broker cannot read it: {failure.error}"
    text = "its objects are in the store" if manifest else "the previous storage plugin serves it"
    return "READABLE", text
