"""Asks the managers why segments are still local, not yet deleted, or unreadable."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from aquifer.common.v1 import partition_pb2
from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.output import documents
from aquifer_admin.output.progress import Progress, unobserved
from aquifer_admin.segments.lookup import manager_for
from aquifer_admin.services.connection import Session

_READ_FINDINGS: Final = {
    "READABLE": "readable",
    "READ_LOCALLY": "readable",
    "BELOW_LOG_START": "out_of_range",
    "ABOVE_LOG_END": "out_of_range",
    "LEADER_UNKNOWN": "not_checked",
    "LEADERSHIP_MOVED": "not_checked",
    "BROKER_UNREACHABLE": "not_checked",
}
"""Answers to the question `unreadable` that find no fault with the data."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Explanation:
    """Why a range of offsets is as it is. Show `finding` and `text`: `question` is `unreadable` for healthy data too."""

    partition: int
    question: str
    finding: str
    reason: str
    text: str
    start_offset: int
    end_offset: int | None
    segment_id: str | None
    for_ms: int | None
    last_error_reason: str | None
    last_error: str | None


async def read_explanations(
    session: Session,
    partitions: Sequence[partition_pb2.TopicIdPartition],
    *,
    offset: int | None = None,
    segment: str | None = None,
    progress: Progress = unobserved,
) -> list[Explanation]:
    """Explains an offset, a remote segment or the most overdue segments. Each partition costs a trial read."""
    advance = progress("explaining", len(partitions))

    async def explain(where: partition_pb2.TopicIdPartition) -> list[Explanation]:
        manager = await manager_for(session, where)
        answer = await manager.explain(topic_id_partition=where, offset=offset, segment_id=segment)
        advance(1)
        return [explanation(where.partition, answered) for answered in answer.explanations]

    answers = await in_parallel(map(explain, partitions))
    return [one for answer in answers for one in answer]


def explanation(partition: int, answer: manager_pb2.Explanation) -> Explanation:
    """A question or reason that this version does not know is given as its number."""
    question = documents.enum_name(
        manager_pb2.WhyQuestion, answer.question, "WHY_QUESTION_"
    ).lower()
    reason = documents.enum_name(manager_pb2.WhyReason, answer.reason, "WHY_REASON_")
    return Explanation(
        partition=partition,
        question=question,
        finding=_READ_FINDINGS.get(reason, question) if question == "unreadable" else question,
        reason=reason,
        text=answer.text,
        start_offset=answer.start_offset,
        end_offset=answer.end_offset if answer.end_offset >= answer.start_offset else None,
        segment_id=answer.segment_id if answer.HasField("segment_id") else None,
        for_ms=answer.for_ms if answer.HasField("for_ms") else None,
        last_error_reason=answer.last_error_reason or None,
        last_error=answer.last_error or None,
    )
